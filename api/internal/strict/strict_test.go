package strict_test

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/strict"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/migrations/fuzztest"
)

type inner struct {
	Name string `json:"name"`
	List []int  `json:"list"`
}

type outer struct {
	Text   string            `json:"text"`
	Number int               `json:"number"`
	Float  float64           `json:"float"`
	Flag   *bool             `json:"flag"`
	Raw    json.RawMessage   `json:"raw"`
	Raws   []json.RawMessage `json:"raws"`
	Bytes  []byte            `json:"bytes"`
	Wait   api.Duration      `json:"wait"`
	At     *time.Time        `json:"at"`
	Inner  inner             `json:"inner"`
}

func TestDecode(t *testing.T) {
	t.Parallel()
	text := ` { "text" : "a\u00e9\n\ud83d\udd11" , "number":-7,"float":1.5e1,"flag":true,"raw": {"a":[1, "]}\""] } ,
		"raws":[1,{"x":null},[ ] ],"bytes":"AAE=","wait":"1m30s","at":"2030-01-02T03:04:05.6Z","inner":{"name":"n","list":[1,2]}} `
	var got outer
	require.NoError(t, strict.Decode([]byte(text), &got))
	yes := true
	at := time.Date(2030, 1, 2, 3, 4, 5, 600_000_000, time.UTC)
	require.Equal(t, outer{
		Text: "aé\n🔑", Number: -7, Float: 15, Flag: &yes, Raw: json.RawMessage(`{"a":[1, "]}\""] }`),
		Raws:  []json.RawMessage{json.RawMessage(`1`), json.RawMessage(`{"x":null}`), json.RawMessage(`[ ]`)},
		Bytes: []byte{0, 1}, Wait: api.Duration(90 * time.Second), At: &at, Inner: inner{"n", []int{1, 2}},
	}, got)

	var empty outer
	require.NoError(t, strict.Decode([]byte(`{"text":null,"flag":null,"at":null,"inner":null,"raw":null}`), &empty))
	require.Equal(t, outer{Raw: json.RawMessage(`null`)}, empty)
}

func TestRefuse(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		text  string
		code  domain.Code
		field string
	}{
		{``, domain.InvalidRequest, ""},
		{`{`, domain.InvalidRequest, ""},
		{`{}{}`, domain.InvalidRequest, ""},
		{"{\"text\":\"\xc3\"}", domain.InvalidRequest, ""},
		{strings.Repeat(`{"raw":`, 20_000), domain.InvalidRequest, ""},
		{`[]`, domain.InvalidField, ""},
		{`{"Text":""}`, domain.UnknownField, "Text"},
		{`{"inner":{"nam":""}}`, domain.UnknownField, "inner.nam"},
		{`{"text":"","text":""}`, domain.InvalidRequest, "text"},
		{`{"text":"","te\u0078t":""}`, domain.InvalidRequest, "text"},
		{`{"text":"\udd11"}`, domain.InvalidField, "text"},
		{`{"text":"\\ufffd\ud83d"}`, domain.InvalidField, "text"},
		{`{"number":1e2}`, domain.InvalidField, "number"},
		{`{"number":9223372036854775808}`, domain.InvalidField, "number"},
		{`{"number":true}`, domain.InvalidField, "number"},
		{`{"float":1e400}`, domain.InvalidField, "float"},
		{`{"float":"1"}`, domain.InvalidField, "float"},
		{`{"flag":"true"}`, domain.InvalidField, "flag"},
		{`{"bytes":"AA\nE="}`, domain.InvalidField, "bytes"},
		{`{"bytes":[1]}`, domain.InvalidField, "bytes"},
		{`{"wait":"soon"}`, domain.InvalidField, "wait"},
		{`{"at":"01/02/2030"}`, domain.InvalidField, "at"},
		{`{"inner":[]}`, domain.InvalidField, "inner"},
		{`{"inner":{"list":{}}}`, domain.InvalidField, "inner.list"},
	} {
		err := strict.Decode([]byte(test.text), &outer{})
		e, ok := errors.AsType[*domain.Error](err)
		require.True(t, ok, "%.60s: %v", test.text, err)
		require.Equal(t, test.code, e.Code, "%.60s: %v", test.text, err)
		require.Equal(t, test.field, e.Field, "%.60s: %v", test.text, err)
	}
}

// A literal U+FFFD is accepted like any other character.
func TestReplacementCharacter(t *testing.T) {
	t.Parallel()
	var got outer
	require.NoError(t, strict.Decode([]byte("{\"text\":\"\uFFFD\\ufffd\\uFFFD\\\\ufffd\\n\"}"), &got))
	require.Equal(t, "\uFFFD\uFFFD\uFFFD\\ufffd\n", got.Text)
}

// Whatever the strict decoder accepts, encoding/json accepts with the same result.
func FuzzDecode(f *testing.F) {
	for _, seed := range []string{
		`{"text":"a\"\\","number":1,"raw":{"a":[{}]},"raws":[1,[],"]"],"inner":{"list":[1]},"flag":null}`,
		`{"bytes":"AAE=","wait":"5s","at":"2030-01-02T03:04:05Z","float":-0.5e-3}`,
		`{"text":"\ud83d\udd11\ufffd"}`,
		` {"raw" : "x" } `,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, data []byte) {
		var got, want outer
		if err := strict.Decode(data, &got); err != nil {
			if _, ok := errors.AsType[*domain.Error](err); !ok {
				t.Fatalf("not a refusal: %v", err)
			}
			return
		}
		text, err := literal.Text(data)
		require.NoError(t, err)
		if err := json.Unmarshal(text, &want); err != nil {
			if got.At != nil {
				return // only the strict decoder accepts short time formats
			}
			t.Fatalf("encoding/json refuses %q: %v", data, err)
		}
		// The decoders must also agree on null: encoding/json decodes it as nil for a slice, but keeps it in a
		// json.RawMessage.
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("%q: got %+v, want %+v", data, got, want)
		}
	}))
}

func TestNestedListsAreLimitedTogether(t *testing.T) {
	t.Parallel()
	list := "[" + strings.Repeat("0,", 39_999) + "0]"
	var request struct {
		Lists [][]int `json:"lists"`
	}
	err := strict.Decode([]byte(`{"lists":[`+strings.Repeat(list+",", 40)+list+`]}`), &request)
	require.ErrorIs(t, err, &domain.Error{Code: domain.BatchTooLarge})
	require.Less(t, len(request.Lists), 30, "the rest is not read")
}

func TestNotJSONSaysWhereAndWhat(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		"{\"payload\" 1}\n":    `This is not JSON: invalid character '1' after object name (expecting ':'), in column 12.`,
		"{\n\"payload\":[1,]}": "This is not JSON (line 2): remove the comma before the ] in column 14.",
	} {
		fault, ok := errors.AsType[*domain.Error](strict.Decode([]byte(body), new(api.Message)))
		require.True(t, ok)
		require.Equal(t, domain.InvalidRequest, fault.Code)
		require.Equal(t, want, fault.Message)
	}
}
