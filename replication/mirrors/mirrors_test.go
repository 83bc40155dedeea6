package mirrors

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSubject(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"": "S", "fx.EURUSD": "S.fx.EURUSD", "a b": "S.a%20b", "*.>%": "S.%2A.%3E%25", ".a..b.": "S.%2Ea.%2Eb%2E", ".": "S.%2E", "é": "S.é",
	} {
		require.Equal(t, want, subject("S", key))
	}
}

// A publisher cannot give orders to the NATS server, and no header is lost.
func TestHeaders(t *testing.T) {
	t.Parallel()
	const rest = `"n": 1.0, "Nats-Rollup": "all", "leat-stream": "x", "a:b": "c", "space": " x", "line": "a\nb", "ü": "u",
		"a/b": "<", "X-Nats-Rollup": "all", "note": "Nats-Rollup: all", "Status": "404"}`
	m := message{published: []byte(`{"trace": "4711", ` + rest)}
	got := m.headers(m.fitsNATS)
	require.Len(t, got, 3)
	require.Equal(t, header{"trace", "4711"}, got[1])
	require.JSONEq(t, "{"+rest, got[2].value)
	require.NotContains(t, got[2].value, "Nats-")
	require.Contains(t, m.headers(isPlain), header{"a/b", "<"}, "Kafka takes such names")
	require.Len(t, (&message{published: []byte("{}")}).headers(isPlain), 1)
}
