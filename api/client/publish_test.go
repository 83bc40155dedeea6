package client_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// The client rejects bytes that are not a single JSON value. Pasted into the request, they could inject a field that
// the caller has not set.
func TestBytesThatAreNotJSONAreNotSent(t *testing.T) {
	t.Parallel()
	broker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("sent to %s", r.URL) }))
	defer broker.Close()
	leat, ctx := connect(t, broker.URL), t.Context()
	for text, m := range map[string]api.Message{
		"Payload of message 0 is not JSON":  {Payload: []byte(`1,"ttl":"1s"`)},
		"Headers of message 0 are not JSON": {Payload: []byte(`1`), Headers: []byte(`{},"ttl":"1s"`)},
	} {
		_, err := leat.Publish(ctx, "q", m)
		require.ErrorContains(t, err, text)
		_, err = leat.Append(ctx, "s", "ann", 0, m)
		require.ErrorContains(t, err, text)
		part := api.TransactionPublish{Channel: "q", PublishRequest: api.PublishRequest{Messages: []api.Message{m}}}
		_, err = leat.Transact(ctx, api.Transaction{Publish: []api.TransactionPublish{part}})
		require.ErrorContains(t, err, text)
		_, err = leat.Correct(ctx, "q", 1, api.CorrectRequest{Payload: m.Payload, Headers: m.Headers})
		require.ErrorContains(t, err, text)
	}
}
