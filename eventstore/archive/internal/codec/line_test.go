package codec

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

func usualLines() (lines [][]byte) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 6000, time.UTC)
	for _, content := range []wire.Content{
		wire.NewContent([]byte(`{"a": ["é\"", 1.50, null]}`), wire.ContentJSON, []byte(`{"b": 1}`)),
		wire.NewContent([]byte(`null`), wire.ContentJSON, []byte(`{}`)),
		wire.NewContent([]byte{0, 0xff}, "image/png", nil),
		wire.NewContent(nil, "text/plain", nil),
	} {
		lines = append(lines, bytes.TrimSpace(wire.Event{
			Position: 922337203685477581, At: at, Kind: "message.published", Channel: "q", Actor: "a b", Messages: []domain.MessageID{1, 20},
			Origins: []domain.MessageID{3}, Delivery: 4, Offset: new(domain.Offset(0)), DueAt: &at, ExpiresAt: new(at.Truncate(time.Hour)),
			RoutingKey: new(""), Priority: new(9), Content: content, Data: []byte(`{"dedupId": "x"}`),
		}.AppendLine(nil)))
	}
	return lines
}

func requireAsUnmarshal(t *testing.T, d *lineDecoder, line []byte) {
	t.Helper()
	var want wire.Event
	failure, input := json.Unmarshal(line, &want, AnyPayload), bytes.Clone(line)
	got, err := d.decode(input)
	require.Equal(t, line, input, "readers use the line afterwards")
	clear(input) // and then they reuse its memory
	require.Equal(t, failure == nil, err == nil, "%s", line)
	require.Equal(t, &want, got, "%s", line)
}

func TestLinesDecodeAsWithUnmarshal(t *testing.T) {
	t.Parallel()
	var d lineDecoder
	for _, line := range usualLines() {
		require.True(t, d.decodeInOrder(line, &wire.Event{}), "%s", line)
		for i := range line {
			requireAsUnmarshal(t, &d, line[:i+1])
			requireAsUnmarshal(t, &d, slices.Concat(line[:i], line[i+1:]))
			for _, c := range []byte("0,\"\\ \xff\t") {
				requireAsUnmarshal(t, &d, slices.Concat(line[:i], []byte{c}, line[i:]))
			}
		}
	}
}

func FuzzLine(f *testing.F) {
	for _, line := range usualLines() {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line []byte) { requireAsUnmarshal(t, &lineDecoder{}, line) })
}
