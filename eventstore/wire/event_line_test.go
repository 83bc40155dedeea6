package wire_test

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore/wire"
)

// fill gives all fields random values, so that a new field fails the test until AppendLine writes it.
func fill(t *rapid.T, v reflect.Value) {
	if v.Kind() != reflect.Struct && rapid.IntRange(0, 3).Draw(t, "zero") == 3 {
		return
	}
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		zone := time.FixedZone("", 1800*rapid.IntRange(-4, 4).Draw(t, "zone"))
		v.Set(reflect.ValueOf(time.Unix(0, rapid.Int64().Draw(t, "time")).In(zone)))
	case v.Type() == reflect.TypeFor[json.RawMessage]():
		v.SetBytes([]byte(rapid.SampledFrom([]string{"", "null", "{}", `""`, `{"a": [1.0, "<"]}`}).Draw(t, "raw")))
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			fill(t, field)
		}
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(t, v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), rapid.IntRange(0, 4).Draw(t, "length"), 4))
		fallthrough
	case v.Kind() == reflect.Array:
		for i := range v.Len() {
			fill(t, v.Index(i))
		}
	case v.Kind() == reflect.String:
		v.SetString(rapid.String().Draw(t, "text") + rapid.SampledFrom([]string{"", "\xffa", "<&\u2028\"\\\n"}).Draw(t, "end"))
	default:
		v.Set(reflect.ValueOf(rapid.Int64().Draw(t, "number")).Convert(v.Type()))
	}
}

func TestLineIsTheEventsJSON(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		var e wire.Event
		fill(t, reflect.ValueOf(&e).Elem())
		require.Equal(t, string(wire.MustAppend(nil, &e))+"\n", string(e.AppendLine(nil)))
	})
}

func TestListIsTheEventsJSON(t *testing.T) {
	t.Parallel()
	type reflected wire.Event
	type lists[T any] struct {
		Always   []T `json:"always"`
		Optional []T `json:"optional,omitempty"`
	}
	rapid.Check(t, func(t *rapid.T) {
		var events []wire.Event
		fill(t, reflect.ValueOf(&events).Elem())
		var same []reflected
		for i := range events {
			if rapid.Bool().Draw(t, "line break") {
				events[i].Payload = []byte("[\n]")
			}
			same = append(same, reflected(events[i]))
		}
		require.Equal(t, string(wire.MustAppend(nil, lists[reflected]{same, same})), string(wire.MustAppend(nil, lists[wire.Event]{events, events})))
	})
}
