package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestPointInATransaction(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	s.publish("s", `{"payload":1},{"payload":2},{"payload":3}`)
	require.Equal(t, "true", s.sql("select leat.create_point('s', 'p')"))
	const next = "select array_agg(version) from leat.read_point('s', 'p', 2)"
	s.raises("22012", "select leat.commit_point('s', 'p', 0, 1); select 1 / 0")
	require.Equal(t, "{1,2}", s.sql(next))
	require.Equal(t, "false", s.sql("select leat.wait_for_point('s', 'p', 0, '10ms')"))
	s.must(503, "GET", "/v1/streams/s/points/p?minOffset=0&wait=10ms", "")
	s.raises("LE037", "select leat.commit_point('s', 'p', 1, 1)")
	s.raises("LE032", "select leat.commit_point('s', 'p', 0, 3)")

	waited := make(chan error)
	var reached bool
	go func() {
		waited <- s.pool.QueryRow(t.Context(), "select leat.wait_for_point('s', 'p', 1, '1 min')").Scan(&reached)
	}()
	s.sql("select leat.commit_point('s', 'p', 0, 1)")
	require.NoError(t, <-waited)
	require.True(t, reached)
	s.must(200, "GET", "/v1/streams/s/points/p?minOffset=1", "")
	s.raises("LE037", "select leat.commit_point('s', 'p', 0, 1)")
	s.raises("LE037", "select leat.commit_point('s', 'p', 0, 2)")
	require.Equal(t, "{3}", s.sql(next))
}

func TestPointFailurePolicy(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("s", `{"kind":"stream"}`)
	s.declare("parked", `{}`)
	poison := s.publish("s", `{"payload":1},{"payload":2}`)
	const point = "/v1/streams/s/points/p"
	s.must(201, "PUT", point, `{"from":"earliest"}`)
	s.must(200, "PATCH", point, `{"maxAttempts":2}`)
	s.must(404, "PATCH", point, `{"parkIn":"s"}`)
	s.user("bob", "application", may("s", "consume")).must(403, "PATCH", point, `{"parkIn":"parked"}`)
	s.must(409, "POST", point+"/fail", `{"offset":1}`)
	failTwice := func() string {
		require.Equal(t, "retry", s.sql("select leat.fail_point('s', 'p', 0, 'no account')"))
		return read[api.PointOutcome](s.must(200, "POST", point+"/fail", `{"offset":0,"reason":"no\naccount"}`)).Outcome
	}
	require.Equal(t, "stopped", failTwice())
	require.Equal(t, "offset 0 failed: no account", read[api.Point](s.must(200, "GET", point, "")).Paused)
	require.Equal(t, &api.PoisonMessage{Offset: 0, MessageID: poison}, read[api.Point](s.must(200, "GET", point, "")).StoppedAt)
	require.Equal(t, "0", s.sql("select count(*) from leat.read_point('s', 'p')"))

	require.Nil(t, read[api.Point](s.must(200, "PATCH", point, `{"parkIn":"parked","paused":""}`)).StoppedAt)
	s.requireRestored("update leat.points set failures = '{}'")
	require.Equal(t, "parked", failTwice())
	require.Equal(t, "1", s.sql("select stream_offset from leat.read_point('s', 'p')"))
	parked := s.poll("parked", 1)[0]
	require.Equal(t, poison, parked.OriginMessageID)
	publishedAt := read[api.StreamPage](s.must(200, "GET", "/v1/streams/s/messages?from=0", "")).Messages[0].PublishedAt.Format(parkedTime)
	require.JSONEq(t, fmt.Sprintf(`{"leat-parked":{"stream":"s","point":"p","offset":0,"reason":"no\naccount","messageId":%d,"publishedAt":%q}}`,
		poison, publishedAt), string(parked.Headers))
	require.Contains(t, string(s.must(200, "GET", fmt.Sprintf("/v1/messages/%d/lineage", poison), "").body), `"parked"`)
}
