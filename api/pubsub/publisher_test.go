package pubsub

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// The messages of a call share one request, unless they are too many or too large for it.
func TestMessagesPerRequest(t *testing.T) {
	t.Parallel()
	large := api.Message{PayloadBase64: make([]byte, 5<<20)}
	require.Equal(t, 10_000, messagesPerRequest(make([]api.Message, 10_001)))
	require.Equal(t, 1, messagesPerRequest([]api.Message{large, large}))
	require.Equal(t, 2, messagesPerRequest([]api.Message{large, {}, large}))
	require.Equal(t, 1, messagesPerRequest([]api.Message{{PayloadBase64: make([]byte, 20<<20)}}), "the server refuses it")
}
