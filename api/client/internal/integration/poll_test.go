package integration_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

func TestAckAndPoll(t *testing.T) {
	t.Parallel()
	broker, err := url.Parse(startBroker(t))
	require.NoError(t, err)
	forward := httputil.NewSingleHostReverseProxy(broker)
	// To simulate an older broker, which does not know the ack field, the proxy renames it to a field that this broker
	// does not know.
	for name, c := range map[string]struct {
		field    string
		requests int64
	}{"current": {`"ack":`, 2}, "older": {`"unknown":`, 5}} {
		var requests atomic.Int64
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			body, err := io.ReadAll(r.Body)
			assert.NoError(t, err)
			body = bytes.Replace(body, []byte(`"ack":`), []byte(c.field), 1)
			r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
			forward.ServeHTTP(w, r)
		}))
		t.Cleanup(proxy.Close)
		leat := connect(t, proxy.URL)
		_, err = leat.DeclareChannel(t.Context(), name, api.ChannelSpec{})
		require.NoError(t, err)
		_, err = leat.PublishBatch(t.Context(), name, client.Batch{Lines: []byte("{\"payload\":1}\n{\"payload\":2}\n")})
		require.NoError(t, err)
		held, err := leat.Poll(t.Context(), name, api.PollRequest{Max: 1})
		require.NoError(t, err)
		log, err := leat.LogIdentity(t.Context())
		require.NoError(t, err)
		require.Equal(t, log.ID, held[0].Log)

		requests.Store(0)
		for _, left := range []int{1, 0} {
			result, err := leat.AckAndPoll(t.Context(), name, api.PollRequest{Ack: []string{held[0].Receipt}})
			require.NoError(t, err, name)
			require.Equal(t, 1, result.Acked.Settled, name)
			require.Len(t, result.Deliveries, left, name)
			held = result.Deliveries
		}
		require.Equal(t, c.requests, requests.Load(), name)
	}
}
