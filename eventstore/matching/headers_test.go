package matching

import (
	"bytes"
	"encoding/json"
	"math/big"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/fuzztest"
)

// Headers decode as they would with encoding/json, apart from the text of numbers.
func FuzzDecodeObject(f *testing.F) {
	for _, seed := range []string{
		``, `{}`, `null`, `[1]`, `{"a":[1,`, `{"type":"OrderPlaced","n":1.50,"n":1e2}`,
		` { "a" : [ [], {}, null, true, false, -0 ], "b": {"c": {"d": ""}} } `, `{"\u0061\n":"\ud83d\ude00\ud83d"}`, "{\"\xff\":\"\xc3\"}",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, data []byte) {
		var want map[string]any
		decoder := json.NewDecoder(bytes.NewReader(data))
		decoder.UseNumber()
		if decoder.Decode(&want) != nil {
			want = nil
		}
		require.Equal(t, normalize(want), decodeObject(data), "%q", data)
	}))
}

func normalize(value any) any {
	switch v := value.(type) {
	case json.Number:
		if exact, ok := new(big.Rat).SetString(string(v)); ok {
			return json.Number(exact.RatString())
		}
	case []any:
		for i := range v {
			v[i] = normalize(v[i])
		}
	case map[string]any:
		for name := range v {
			v[name] = normalize(v[name])
		}
	}
	return value
}
