package integration_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

func TestAckAndPoll(t *testing.T) {
	t.Parallel()
	broker, err := url.Parse(startBroker(t))
	require.NoError(t, err)
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(broker) }}
	var requests atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	leat := connect(t, proxy.URL)
	_, err = leat.DeclareChannel(t.Context(), "q", api.ChannelSpec{})
	require.NoError(t, err)
	_, err = leat.PublishBatch(t.Context(), "q", client.Batch{Lines: []byte("{\"payload\":1}\n{\"payload\":2}\n")})
	require.NoError(t, err)
	held, err := leat.Poll(t.Context(), "q", api.PollRequest{Max: 1})
	require.NoError(t, err)
	log, err := leat.LogIdentity(t.Context())
	require.NoError(t, err)
	require.Equal(t, log.ID, held[0].Log)

	requests.Store(0)
	for _, left := range []int{1, 0} {
		result, err := leat.AckAndPoll(t.Context(), "q", api.PollRequest{Ack: []string{held[0].Receipt}})
		require.NoError(t, err)
		require.Equal(t, 1, result.Acked.Settled)
		require.Len(t, result.Deliveries, left)
		held = result.Deliveries
	}
	require.EqualValues(t, 2, requests.Load())
}
