package amqp

import (
	"encoding/json"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/api/amqp/internal/codec"
)

func TestPropertiesRoundTrip(t *testing.T) {
	t.Parallel()
	text := rapid.SampledFrom([]string{"", "", "a", "é\"\n", defaultContentType, "\x00\xfe"})
	value := rapid.SampledFrom([]any{nil, true, "a", "\xff", int32(7), int64(7), 1.5, []byte{1}, []any{"a"}})
	rapid.Check(t, func(t *rapid.T) {
		p := codec.Properties{
			ContentType: text.Draw(t, "type"), CorrelationID: text.Draw(t, "id"), Empty: rapid.Uint16().Draw(t, "empty"),
			DeliveryMode: rapid.Uint8Max(3).Draw(t, "mode"), Priority: rapid.Uint8().Draw(t, "priority"),
			Timestamp: rapid.SampledFrom([]uint64{0, 1, 1 << 40, math.MaxUint64}).Draw(t, "timestamp"),
		}
		for _, name := range []string{"a", "a", "amqp-correlation-id", propertyFlagsHeader, ccKeysHeader, rawPropertiesHeader, "b", deathHistoryHeader, "\xff"} {
			if rapid.IntRange(0, 9).Draw(t, "has") == 9 {
				p.Headers = append(p.Headers, codec.Field{Name: name, Value: value.Draw(t, "value")})
			}
		}
		sent, err := p.Append(nil)
		require.NoError(t, err)
		p, err = codec.ReadProperties(sent)
		require.NoError(t, err)
		m, err := messageFromProperties(&p, nil, "")
		require.NoError(t, err)
		require.True(t, m.Headers == nil || m.Headers.IsValid(), "%s", m.Headers)
		got, err := new(connection).encodeProperties(&outgoingMessage{contentType: m.ContentType, headers: m.Headers})
		require.NoError(t, err)
		require.Equal(t, sent, got)
	})
}

func BenchmarkProperties(b *testing.B) {
	p := codec.Properties{
		ContentType: "application/json", DeliveryMode: deliveryModePersistent, MessageID: "0b0e5a6c-5f0f-4c3e-9d55-0d5c3f1b7a11", Timestamp: 1.7e9,
		Headers: codec.Table{{Name: "tenant", Value: "shop"}, {Name: "retries", Value: int32(0)}},
	}
	var c connection
	b.ReportAllocs()
	for b.Loop() {
		m, err := messageFromProperties(&p, nil, "")
		if err == nil {
			_, err = c.encodeProperties(&outgoingMessage{contentType: m.ContentType, headers: m.Headers})
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}

// Headers changed through another protocol reach the AMQP consumer, and unchanged headers keep their exact AMQP types.
func TestChangedHeaders(t *testing.T) {
	t.Parallel()
	kept := codec.Table{
		{Name: "placed", Value: codec.Timestamp(7)},
		{Name: "rate", Value: 2.0},
		{Name: "id", Value: int64(1700000000123456789)},
		{Name: "nested", Value: codec.Table{{Name: "bb", Value: int8(1)}, {Name: "a", Value: []any{[]byte("x")}}}},
	}
	p := codec.Properties{ContentType: "text/plain", CorrelationID: "old", AppID: "shop", Type: "order", Headers: append(codec.Table{
		{Name: "country", Value: []byte("XX")}, {Name: "secret", Value: nil}, {Name: "serial", Value: int64(1700000000123456789)},
	}, kept...)}
	m, err := messageFromProperties(&p, nil, "")
	require.NoError(t, err)
	var headers map[string]any // numbers become doubles, as in JavaScript
	require.NoError(t, json.Unmarshal(m.Headers, &headers))
	headers["country"], headers["serial"], headers["tenant"], headers["amqp-correlation-id"] = "DE", 1700000000123456790, nil, "new"
	headers["leat-caused-by"] = "17"
	delete(headers, "secret")
	delete(headers, "amqp-type")
	deliver := func() codec.Properties {
		text, err := json.Marshal(headers)
		require.NoError(t, err)
		list, err := new(connection).encodeProperties(&outgoingMessage{contentType: "text/csv", headers: text})
		require.NoError(t, err)
		got, err := codec.ReadProperties(list)
		require.NoError(t, err)
		return got
	}
	require.Equal(t, codec.Properties{ContentType: "text/csv", CorrelationID: "new", AppID: "shop", Headers: slices.Concat(kept, codec.Table{
		{Name: "country", Value: "DE"}, {Name: "serial", Value: int64(1700000000123456790)}, {Name: "tenant", Value: nil},
	})}, deliver())

	headers[rawPropertiesHeader] = "damaged"
	require.Equal(t, int32(7), deliver().Headers.Get("placed"))
}
