package httpapi_test

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"leat/api"
)

// connect opens a WebSocket.
func (s site) connect(path string, headers http.Header) *websocket.Conn {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	conn, _, err := websocket.Dial(ctx, s.url+path, &websocket.DialOptions{HTTPHeader: headers}) //nolint:bodyclose // the library closes it
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.CloseNow() })
	return conn
}

// readFrame reads the next frame that is not a heartbeat.
func readFrame[T any](t *testing.T, conn *websocket.Conn) (v T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for {
		_, data, err := conn.Read(ctx)
		require.NoError(t, err)
		var head struct{ Type string }
		require.NoError(t, json.Unmarshal(data, &head), "%s", data)
		if head.Type != api.FrameHeartbeat {
			require.NoError(t, json.Unmarshal(data, &v), "%s", data)
			return v
		}
	}
}

// A consumer begins with the requested settings, or with the defaults.
func TestConsume(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy":{"lease":"45s"}}`)
	conn := s.connect("/v1/queues/q/consume", http.Header{"Leat-Client": {"me"}})
	began := readFrame[map[string]any](t, conn)
	require.Equal(t, map[string]any{
		"type": "consuming", "queue": "q", "mode": "standard", "prefetch": 100.0, "lease": "45s", "consumer": "me", "working": true, "flow": true,
		"causes": true, "snooze": true, "stacks": true, "log": s.sql("select leat.log_id()"),
	}, began)

	filtered := s.connect("/v1/queues/q/consume?routingKeys=a&routingKeys=b,c&prefetch=7&lease=2m&consumer=you", nil)
	frame := readFrame[api.ConsumingFrame](t, filtered)
	require.Equal(t, []any{7, "2m0s", "you"}, []any{frame.Prefetch, frame.Lease.String(), frame.Consumer})
	s.publish("q", `{"routingKey":"b,c","payload":{"n":1234567890123456789, "k":1,"k":2}}`)
	_ = conn.CloseNow() // if this consumer got the message, closing returns it to the queue
	got := readFrame[api.DeliveriesFrame](t, filtered)
	require.Equal(t, `{"n":1234567890123456789, "k":1,"k":2}`, string(got.Deliveries[0].Bytes()))
	require.Equal(t, 1, got.Deliveries[0].Attempt)

	for _, query := range []string{"prefetch=0", "prefetch=65536", "prefetch=x", "lease=0s", "lease=5", "exclusive=x", "priority=x", "consumer=", "consumer=a%0ab", "prefetch=1&prefetch=2", "max=1"} {
		conn := s.connect("/v1/queues/q/consume?"+query, nil)
		refused := readFrame[api.ErrorFrame](t, conn)
		require.Equal(t, api.CloseBadRequest, refused.Close, query)
		require.Equal(t, "/v1/queues/q/consume", refused.Problem.Instance)
		require.NotEmpty(t, refused.Problem.RequestID)
	}
	refused := readFrame[api.ErrorFrame](t, s.connect("/v1/queues/q/consume?exclusive=true&single=true&priority=-5", nil))
	require.Equal(t, api.CloseInUse, refused.Close)
	require.True(t, refused.Close.Reconnect())

	_, response, err := websocket.Dial(t.Context(), s.url+"/v1/queues/q/consume", //nolint:bodyclose // the library closes it
		&websocket.DialOptions{HTTPHeader: http.Header{"Origin": {"https://evil.example"}}})
	require.Error(t, err)
	require.Equal(t, http.StatusForbidden, response.StatusCode)
}
