package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// retryPolicy returns a queue's maxDeliveries, baseDelay and maxDelay.
func (s site) retryPolicy(queue string) string {
	s.t.Helper()
	p := read[api.Channel](s.must(200, "GET", "/v1/channels/"+queue, "")).Policy
	return fmt.Sprint(p.MaxDeliveries, " ", p.Retry.BaseDelay, " ", p.Retry.MaxDelay)
}

// A request and a configuration file give a new queue the same retries, and its export applies without a change.
func TestRetryDefaults(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for i, c := range []struct{ declared, want string }{
		{`{}`, "20 1s 1h0m0s"},
		{`{"amqp":{"vhost":"/"}}`, "5 1s 30s"},
		{`{"mode":"fifo","policy":{"retry":{"baseDelay":"2h"}}}`, "20 2h0m0s 2h0m0s"},
		{`{"amqp":{"vhost":"/"},"policy":{"retry":{"baseDelay":"1m"}}}`, "5 1m0s 1m0s"},
		{`{"policy":{"retry":{"baseDelay":"2h","maxDelay":"1h"}}}`, "20 2h0m0s 1h0m0s"},
	} {
		requested, listed := fmt.Sprint("requested", i), fmt.Sprint("listed", i)
		s.declare(requested, c.declared)
		require.Equal(t, c.want, s.retryPolicy(requested), c.declared)
		file := fmt.Sprintf(`{"channels":{%q:%s,%q:%[2]s}}`, requested, c.declared, listed)
		require.NotContains(t, s.apply(file), "change", c.declared)
		require.Equal(t, c.want, s.retryPolicy(listed), c.declared)
	}
	require.Empty(t, s.plan(string(s.must(200, "GET", "/v1/config", "").body)))

	for _, c := range []struct{ retry, want string }{
		{`{"baseDelay":"3h"}`, "20 3h0m0s 3h0m0s"},
		{`{"baseDelay":"1m"}`, "20 1m0s 3h0m0s"},
		{`{"baseDelay":"4h","maxDelay":"30s"}`, "20 4h0m0s 30s"},
		{`{"jitter":0}`, "20 4h0m0s 30s"},
	} {
		s.must(200, "PATCH", "/v1/channels/requested0", `{"policy":{"retry":`+c.retry+`}}`)
		require.Equal(t, c.want, s.retryPolicy("requested0"), c.retry)
	}
	s.must(200, "PUT", "/v1/channels/requested0", `{"policy":{"retry":{"baseDelay":"4h"}}}`)
	require.Equal(t, "20 4h0m0s 30s", s.retryPolicy("requested0"), "a repeated declaration changes nothing")
}

// The doubled base delay of a late attempt would not fit into an interval.
func TestBackoffOfALateAttempt(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy":{"retry":{"baseDelay":"2h","jitter":0}}}`)
	var hours float64
	require.NoError(t, s.pool.QueryRow(t.Context(), `
		select extract(epoch from leat_core.backoff(c, 50)) / 3600 from leat.channels c where c.name = 'q'`).Scan(&hours))
	require.InDelta(t, 2, hours, 1e-9)
}
