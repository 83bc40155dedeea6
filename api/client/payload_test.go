package client_test

import (
	"bytes"
	"encoding/json"
	"math"
	"math/big"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/api"
	"leat/api/client"
)

type (
	namedNumber json.Number
	namedBytes  []byte
	namedByte   byte
	// upperText has a method that a map key of its kind may or may not use, depending on the encoder.
	upperText string
	// maskedAddress overrides MarshalText, but inherits AppendText.
	maskedAddress struct{ netip.Addr }
	// byPointer has a method that applies only to addressable values.
	byPointer struct{ N int }
	embedding struct {
		embedded

		Shadowed string
	}
	embedded struct{ Promoted, Shadowed json.Number }
)

func (u upperText) MarshalText() ([]byte, error) {
	return []byte("#" + strings.ToUpper(string(u))), nil
}
func (maskedAddress) MarshalText() ([]byte, error) { return []byte("0.0.0.0"), nil }
func (*byPointer) MarshalJSON() ([]byte, error)    { return []byte(`{"N": -1}`), nil }

var (
	numbers = rapid.Map(rapid.StringMatching(`-?(0|[1-9][0-9]{0,24})(\.[0-9]{1,3})?([eE][+-]?[0-9]{1,3})?`),
		func(text string) json.Number { return json.Number(text) })
	mapKeys = rapid.OneOf(rapid.String().AsAny(), rapid.Int().AsAny(), numbers.AsAny(),
		rapid.SampledFrom([]any{upperText("a"), json.Number(""), netip.IPv6Loopback()}))
	leaves = rapid.OneOf(mapKeys, numbers.AsAny(), rapid.Bool().AsAny(), rapid.Uint64().AsAny(), rapid.Float32().AsAny(), rapid.Float64().AsAny(),
		rapid.SampledFrom(unusualValues))
	unusualValues = []any{
		json.Number("19.90"), json.Number("many"), namedNumber("1"), math.NaN(), math.Copysign(0, -1), big.NewInt(math.MaxInt64),
		namedBytes("a"),
		[]namedByte{1},
		[2]byte{1, 2},
		[][]byte{nil, {}, {255}},
		[]any{nil},
		"<\u2028\uFFFD\\ufffd",
		json.RawMessage(nil), json.RawMessage("{"), json.RawMessage(` {"a": 1, "a": [1.0, 1e999, "\ud83d\ude00\ufffd"]} `),
		time.Second, time.Date(2026, 1, 2, 3, 4, 5, 6, time.FixedZone("", 3600)),
		map[upperText]int{"a": 1},
		maskedAddress{netip.IPv6Loopback()},
		byPointer{1},
		embedding{embedded{"1", "2"}, "outer"},
	}
	tags = rapid.SampledFrom([]string{"", "name", "-", "-,", ",omitempty", ",omitzero", ",string", "n,omitempty,string", ",inline", "€"})
)

// drawValue draws a type and a value of it.
func drawValue(t *rapid.T, depth int) reflect.Value {
	if depth == 0 {
		return reflect.ValueOf(leaves.Draw(t, "leaf"))
	}
	inner := drawValue(t, depth-1)
	switch rapid.SampledFrom([]string{"struct", "any", "map", "slice", "pointer", "zero"}).Draw(t, "shape") {
	case "struct":
		other := drawValue(t, depth-1)
		outer := reflect.New(reflect.StructOf([]reflect.StructField{
			{Name: "A", Type: inner.Type(), Tag: reflect.StructTag(`json:"` + tags.Draw(t, "tag") + `"`)},
			{Name: "B", Type: other.Type(), Tag: reflect.StructTag(`json:"` + tags.Draw(t, "tag") + `"`)},
		})).Elem()
		outer.Field(0).Set(inner)
		outer.Field(1).Set(other)
		return outer
	case "any":
		return reflect.ValueOf(new(inner.Interface())).Elem()
	case "map":
		key := reflect.ValueOf(mapKeys.Draw(t, "key"))
		outer := reflect.MakeMap(reflect.MapOf(key.Type(), inner.Type()))
		outer.SetMapIndex(key, inner)
		return outer
	case "slice":
		return reflect.Append(reflect.Zero(reflect.SliceOf(inner.Type())), inner)
	case "pointer":
		outer := reflect.New(inner.Type())
		outer.Elem().Set(inner)
		return outer
	default:
		return reflect.Zero(inner.Type())
	}
}

func TestPayloadsFollowEncodingJSON(t *testing.T) {
	t.Parallel()
	for _, value := range unusualValues {
		t.Run(reflect.TypeOf(value).String(), func(t *testing.T) { compareWithEncodingJSON(t, reflect.ValueOf(value)) })
	}
	t.Run("random", rapid.MakeCheck(func(t *rapid.T) {
		for depth := range 5 {
			compareWithEncodingJSON(t, drawValue(t, depth))
		}
	}))
}

func compareWithEncodingJSON(t require.TestingT, value reflect.Value) {
	var standard bytes.Buffer
	encoder := json.NewEncoder(&standard)
	encoder.SetEscapeHTML(false) // under the tag "string", the escapes would be a part of the value
	refusal := encoder.Encode(value.Interface())
	m, err := client.Encode(value.Interface(), "")
	if refusal != nil {
		require.Error(t, err)
		return
	}
	require.NoError(t, err)
	require.Equal(t, jsonValue(t, standard.Bytes()), jsonValue(t, m.Payload))

	content := api.Content{Payload: m.Payload, ContentType: api.ContentJSON}
	want := reflect.New(value.Type()).Interface()
	got := reflect.New(value.Type()).Interface()
	require.Equal(t, unmarshalWithNumbers(m.Payload, want) == nil, client.Decode(content, got) == nil)
	require.Equal(t, want, got)

	// A worker passes the payload on without knowing its type.
	var untyped any
	require.NoError(t, client.Decode(content, &untyped))
	passedOn, err := client.Encode(untyped, "")
	require.NoError(t, err)
	require.Equal(t, jsonValue(t, standard.Bytes()), jsonValue(t, passedOn.Payload))
}

func unmarshalWithNumbers(data []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return decoder.Decode(into)
}

func jsonValue(t require.TestingT, data []byte) (value any) {
	require.NoError(t, unmarshalWithNumbers(data, &value))
	return value
}

func TestEncodeTakesFurtherMapKeys(t *testing.T) {
	t.Parallel()
	type report struct {
		Quantiles map[float64]json.Number
		Price     *json.Number
		Quoted    json.Number `json:",string"`
		Took      time.Duration
		None      []int
	}
	for want, value := range map[string]any{
		`{"0.5":0.02,"0.99":0.4}`:       map[float64]float64{0.99: 0.4, 0.5: 0.02},
		`[{"0.1":"<&>"}]`:               []any{map[float32]string{0.1: "<&>"}},
		`{"1":19.90,"2":{"3":4},"a":1}`: map[any]any{"a": 1, 1: json.Number("19.90"), 2: map[any]any{json.Number("3"): 4}},

		`{"Quantiles":{"0.5":1e3},"Price":2,"Quoted":"3","Took":4,"None":null}`: report{map[float64]json.Number{0.5: "1e3"}, new(json.Number("2")), "3", 4, nil},
	} {
		m, err := client.Encode(value, "")
		require.NoError(t, err, want)
		require.Equal(t, want, string(m.Payload))
	}

	for _, value := range []any{map[float64]string{1: "\xff"}, map[float64]json.Number{1: "many"}, map[any]int{[1]int{}: 1}, map[float64]int{math.NaN(): 1}} {
		_, err := client.Encode(value, "")
		require.ErrorContains(t, err, "encode payload", "%#v", value)
	}
	_, err := client.Encode(map[float64]any{1: make(chan int)}, "")
	var unsupported *json.UnsupportedTypeError
	require.ErrorAs(t, err, &unsupported)
	require.Equal(t, reflect.TypeFor[chan int](), unsupported.Type)
}

func TestEncodeKeepsHTML(t *testing.T) {
	t.Parallel()
	m, err := client.Encode([]any{"<&>", json.RawMessage(`"<&>"`)}, "")
	require.NoError(t, err)
	require.Equal(t, `["<&>","<&>"]`, string(m.Payload))
}

func TestEncodeRefusesInvalidUTF8(t *testing.T) {
	t.Parallel()
	type quoted struct {
		Text string `json:",string"`
	}
	for _, value := range []any{
		"\xff",
		[]any{"a\xc3"},
		map[string]int{"\xff": 1},
		quoted{"\xff"},
		json.RawMessage("\"\xff\""), json.RawMessage(`"\ud800"`), json.RawMessage(`"\uDC00"`),
	} {
		_, err := client.Encode(value, "")
		require.ErrorContains(t, err, "encode payload", "%q", value)
	}
}
