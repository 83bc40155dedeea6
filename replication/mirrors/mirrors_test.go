package mirrors

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

func TestSubject(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"": "S", "fx.EURUSD": "S.fx.EURUSD", "a b": "S.a%20b", "*.>%": "S.%2A.%3E%25", ".a..b.": "S.%2Ea.%2Eb%2E", ".": "S.%2E", "é": "S.é",
	} {
		require.Equal(t, want, subject("S", key))
	}
}

// A publisher cannot inject NATS control headers, and no header is lost.
func TestHeaders(t *testing.T) {
	t.Parallel()
	const rest = `"n": 1.0, "Nats-Rollup": "all", "leat-stream": "x", "a:b": "c", "space": " x", "line": "a\nb", "ü": "u",
		"a/b": "<", "X-Nats-Rollup": "all", "note": "Nats-Rollup: all", "Status": "404"}`
	m := message{publisherHeaders: []byte(`{"trace": "4711", ` + rest)}
	got := m.headers(m.isSafeNATSHeader)
	require.Len(t, got, 3)
	require.Equal(t, header{"trace", "4711"}, got[1])
	require.JSONEq(t, "{"+rest, got[2].value)
	require.NotContains(t, got[2].value, "Nats-")
	require.Contains(t, m.headers(isPassthroughHeader), header{"a/b", "<"}, "Kafka takes such names")
	require.Len(t, (&message{publisherHeaders: []byte("{}")}).headers(isPassthroughHeader), 1)
}

// fixedBatch is a subscription that always returns the same messages.
type fixedBatch []*domain.StreamMessage

func (b fixedBatch) Next(context.Context, time.Duration) (domain.StreamBatch, error) {
	return domain.StreamBatch{Messages: b}, nil
}

func (fixedBatch) Close() {}

func TestCopiesCarryCauses(t *testing.T) {
	t.Parallel()
	copies, _, err := streamSource{fixedBatch{{CausedBy: []domain.MessageID{17, 18}}, {}}, "s"}.next(t.Context())
	require.NoError(t, err)
	caused, plain := copies[0].headers(isPassthroughHeader), copies[1].headers(isPassthroughHeader)
	require.Contains(t, caused, header{"Leat-Caused-By", "17,18"})
	require.Len(t, plain, len(caused)-1)
}
