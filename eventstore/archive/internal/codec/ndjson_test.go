package codec

import (
	"bytes"
	"slices"
	"testing"
	"time"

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
		lines = append(lines, wire.Event{
			Position: 922337203685477581, At: at, Kind: "message.published", Channel: "q", Actor: "a b", Messages: []domain.MessageID{1, 20},
			Origins: []domain.MessageID{3}, Delivery: 4, Offset: new(domain.Offset(0)), DueAt: &at, ExpiresAt: new(at.Truncate(time.Hour)),
			RoutingKey: new(""), Priority: new(9), Content: content, Data: []byte(`{"dedupId": "x"}`),
		}.AppendLine(nil))
	}
	return lines
}

func TestLinesReadAsWritten(t *testing.T) {
	t.Parallel()
	lines := slices.Repeat(usualLines(), 100) // so many that the reader reuses its buffer
	var file bytes.Buffer
	w, err := NDJSONCodec{}.Write(&file)
	require.NoError(t, err)
	_, err = w.Write(slices.Concat(lines...))
	require.NoError(t, err)
	require.NoError(t, w.Close())

	r, err := newNDJSONReader(&file)
	require.NoError(t, err)
	defer r.Close()
	events := make([]*wire.Event, len(lines))
	for i := range events {
		events[i], err = r.Next()
		require.NoError(t, err)
	}
	for i, e := range events {
		require.Equal(t, string(lines[i]), string(e.AppendLine(nil)))
	}
}
