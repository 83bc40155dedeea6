package httpapi_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// retries describes what the point p is retrying.
func (s site) retries() (texts []string) {
	for _, r := range read[api.Point](s.must(200, "GET", pointP, "")).Retrying {
		texts = append(texts, fmt.Sprintf("offset %d, attempt %d: %s", r.Offset, r.Attempts, r.Reason))
	}
	return texts
}

func TestBaseDelayOfAPointRaisesItsMaximum(t *testing.T) {
	t.Parallel()
	s := setup(t)
	maxDelay := func() string { return read[api.Point](s.must(200, "GET", pointP, "")).Retry.MaxDelay.String() }
	const file = "channels: {s: {kind: stream}}\npoints: [{stream: s, point: p, retry: {baseDelay: 2m}}]"
	s.apply(file)
	require.Equal(t, "2m0s", maxDelay())
	require.Empty(t, s.plan(file))
	for _, c := range []struct{ retry, want string }{
		{`{"baseDelay":"1h"}`, "1h0m0s"},
		{`{"baseDelay":"5s"}`, "1h0m0s"},
		{`{"baseDelay":"2h","maxDelay":"30s"}`, "30s"},
		{`{"jitter":0}`, "30s"},
	} {
		s.must(200, "PATCH", pointP, `{"retry":`+c.retry+`}`)
		require.Equal(t, c.want, maxDelay(), c.retry)
		require.Empty(t, s.plan(string(s.must(200, "GET", "/v1/config", "").body)), c.retry)
	}
}

func TestPointShowsItsRetries(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	id := s.publish("s", keyed("b a"))
	s.must(201, "PUT", pointP, `{"from":"earliest","partitions":2}`)
	s.must(201, "PUT", pointP+"2", `{"from":"earliest"}`)
	s.must(200, "PATCH", pointP, `{"retry":{"baseDelay":"1h","maxDelay":"9h","jitter":0}}`)
	s.must(200, "POST", pointP+"/fail", `{"offset":0,"reason":"first"}`)
	s.must(200, "POST", pointP+"/fail", `{"offset":0,"reason":"second"}`)
	s.must(200, "POST", pointP+"/fail", `{"offset":1,"reason":"another partition"}`)
	s.must(200, "POST", pointP+"2/fail", `{"offset":0,"reason":"another point"}`)
	both := []string{"offset 0, attempt 2: second", "offset 1, attempt 1: another partition"}
	require.Equal(t, both, s.retries())
	first := read[api.PointPage](s.must(200, "GET", "/v1/streams/s/points", "")).Points[0].Retrying[0]
	require.Equal(t, domain.PointRetry{Partition: 1, MessageID: id, Attempts: 2, Reason: "second", RetryAt: first.RetryAt}, first)
	require.WithinDuration(t, time.Now().Add(2*time.Hour), first.RetryAt, 10*time.Minute)
	require.InDelta(t, 2, s.samples()[`leat_stream_point_retry_attempts{point="p",stream="s"}`], 0)
	require.True(t, read[api.Overview](s.must(200, "GET", "/v1/overview", "")).Lags[0].Retrying)

	s.must(200, "PATCH", pointP, `{"paused":"under repair"}`)
	require.Empty(t, s.retries())
	s.must(200, "PATCH", pointP, `{"paused":""}`)
	s.must(200, "POST", pointP+"/commit", `{"offset":0}`)
	require.Equal(t, both[1:], s.retries())
	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	require.Empty(t, s.retries())
}

// The error of a retry is found in a closed partition of the log and after a rebuild, and is erased with its message.
func TestRetryReasonComesFromTheLog_Long(t *testing.T) {
	t.Parallel()
	s := setupOn(t, dbtest.New(t), slog.New(slog.DiscardHandler))
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("ann"))
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	s.must(200, "POST", pointP+"/fail", `{"offset":0,"reason":"no account for ann"}`)
	dbtest.Age(t, s.pool, 2)
	require.Equal(t, "0", s.sql("select count(*) from leat_core.active_events() where data ->> 'outcome' = 'retry' and data ->> 'point' = 'p'"))
	s.requireRestored("update leat.points set generation = 1")
	require.Equal(t, []string{"offset 0, attempt 1: no account for ann"}, s.retries())
	s.must(200, "POST", "/v1/erase", `{"routingKey":"ann"}`)
	require.NotContains(t, s.retries()[0], "ann")
}
