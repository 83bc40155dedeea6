package httpapi_test

import (
	"fmt"
	"hash/fnv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

const pointP = "/v1/streams/s/points/p"

// keyed returns messages with these routing keys. Of four partitions, a is in 0, b in 1 and c in 2.
func keyed(keys string) string {
	var messages []string
	for key := range strings.FieldsSeq(keys) {
		messages = append(messages, fmt.Sprintf(`{"routingKey":%q,"payload":1}`, key))
	}
	return strings.Join(messages, ",")
}

func TestPointRefusesThePast(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a a a"))
	old := read[api.Point](s.must(201, "PUT", pointP, `{"from":"earliest"}`)).Generation
	require.Equal(t, old.String(), s.sql("select generation from leat.read_point('s', 'p', 1)"))

	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), "select from leat.read_point('s', 'p')")
	require.NoError(t, err)
	now := read[api.Point](s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)).Generation
	_, err = tx.Exec(t.Context(), "select leat.commit_point('s', 'p', 0, 2)")
	require.ErrorContains(t, err, "was reset", "the transaction knows when it has read")

	for path, body := range map[string]string{
		pointP + "/commit": `{"offset":0,"generation":%d}`,
		pointP + "/fail":   `{"offset":0,"generation":%d}`,
		"/v1/transactions": `{"commit":[{"stream":"s","point":"p","offset":0,"generation":%d}]}`,
	} {
		require.Equal(t, domain.PointMoved, s.call("POST", path, fmt.Sprintf(body, old)).problem().Code, path)
	}
	s.raises("LE037", fmt.Sprintf("select leat.commit_point('s', 'p', 0, 0, %d)", old))
	s.raises("LE037", fmt.Sprintf("select leat.fail_point('s', 'p', 0, 'late', %d)", old))
	require.Zero(t, read[api.Point](s.must(200, "GET", pointP, "")).Next)

	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":0,"generation":%d}`, now))
	require.EqualValues(t, 2, read[api.Point](s.must(200, "POST", pointP+"/commit", `{"offset":1}`)).Next, "an operator names none")
}

func TestPointFilter(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("x x order.1 x order.2 x"))
	for _, match := range []string{
		`{"type":"unmatched"}`, `{"type":"exact"}`, `{"pattern":"a","headers":{}}`, `{"headers":[]}`, `{"pattern":"a","mode":"any"}`,
		`{"headers":{},"mode":"some"}`, `{"headers":{"a":"\u0000"}}`, `{"headers":{"a":1e999999}}`, `{"pattern":"` + strings.Repeat("a", 256) + `"}`,
	} {
		require.Less(t, s.call("PUT", pointP, `{"match":`+match+`}`).problem().Status, 500, match)
	}
	made := read[api.Point](s.must(201, "PUT", pointP, `{"from":"earliest","match":{"pattern":"order.*"}}`))
	require.EqualValues(t, 2, made.Lag)
	s.must(200, "PUT", pointP, `{"match":{"type":"topic","pattern":"order.*"}}`)
	s.must(409, "PUT", pointP, `{"match":{"pattern":"x"}}`)
	require.Equal(t, "committed", s.sql("select leat.point_outcome('s', 'p', 1)"), "nothing up to there is for the point")
	require.Equal(t, "pending", s.sql("select leat.point_outcome('s', 'p', 3)"))

	const next = "select coalesce(array_agg(stream_offset), '{}') from leat.read_point('s', 'p')"
	require.Equal(t, "{2,4}", s.sql(next))
	s.raises("LE037", "select leat.commit_point('s', 'p', 4, 4)")
	s.sql("select leat.commit_point('s', 'p', 2, 2)")
	s.sql("select leat.commit_point('s', 'p', 4, 4)")
	caughtUp := read[api.Point](s.must(200, "GET", pointP, ""))
	require.Equal(t, []any{domain.Offset(5), int64(0), api.Seconds(0)}, []any{caughtUp.Next, caughtUp.Lag, caughtUp.LagSeconds})

	changed := read[api.Point](s.must(200, "PATCH", pointP, `{"match":{"type":"exact","pattern":"x"}}`))
	require.Greater(t, changed.Generation, made.Generation)
	require.Equal(t, changed.Generation, read[api.Point](s.must(200, "PATCH", pointP, `{"match":{"type":"exact","pattern":"x"}}`)).Generation)
	require.Equal(t, "x", s.sql(fmt.Sprintf("select data #>> '{match,pattern}' from leat.events where position = %d", changed.Generation)))
	s.requireRestored("update leat.points set match = null, generation = 1")
	require.Equal(t, "{5}", s.sql(next))

	// A point without a reader loses nothing when retention removes messages that its filter excludes.
	s.sql("select leat.commit_point('s', 'p', 5, 5)")
	s.publish("s", keyed("y y x y y"))
	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"retention":{"messages":1}}}`)
	s.sql("select leat_core.trim_streams(100)")
	require.EqualValues(t, 8, read[api.Point](s.must(200, "GET", pointP, "")).Next, "it has lost the x, and stays there")
	require.Nil(t, read[api.Point](s.must(200, "PATCH", pointP, `{"match":{}}`)).Match)
	s.requireRestored(`update leat.points set match = '{}'`)
}

func TestPointOfAGroup(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, key := range []string{"", "a", "größe", strings.Repeat("\U0010ffff", 63)} {
		hash := fnv.New64a()
		hash.Write([]byte(key))
		require.Equal(t, fmt.Sprintf("{%d,%d}", hash.Sum64()%63, hash.Sum64()%64),
			s.sql(fmt.Sprintf("select array[leat_core.partition_of('%s', 63), leat_core.partition_of('%[1]s', 64)]", key)))
	}
	s.declare("s", `{"kind":"stream"}`)
	s.declare("parked", `{}`)
	s.publish("s", keyed("a b b c a c"))
	s.sql(`select leat_core.join_point('s', 'p', 4, 'earliest', 0, null, null, 'test', 'me', 'broker', '1 h')`)
	of := func(partition, offset int) string {
		lease := s.sql(fmt.Sprintf("select lease from leat.point_cursors where partition = %d", partition))
		return fmt.Sprintf(`"lease":"%d:%s","offset":%d`, partition, lease, offset)
	}
	transact := func(status int, commit string) {
		t.Helper()
		s.must(status, "POST", "/v1/transactions", `{"commit":[{"stream":"s","point":"p",`+commit+`}]}`)
	}
	outcome := func(offset int) string {
		return read[api.Point](s.must(200, "GET", fmt.Sprintf("%s?minOffset=%d", pointP, offset), "")).Outcome
	}
	transact(409, of(1, 2)) // rejected: this commit would skip offset 1
	transact(200, of(1, 1))
	require.Equal(t, "committed", outcome(1), "the other partitions do not matter")
	s.must(503, "GET", pointP+"?minOffset=2&wait=1ms", "")
	transact(409, of(1, 2)+`,"from":1`) // rejected: this commit would process offset 1 twice

	s.must(200, "PATCH", pointP, `{"maxAttempts":3,"parkIn":"parked","retry":{"baseDelay":"2s","maxDelay":"3s","jitter":0}}`)
	fail := func(body string) api.PointOutcome {
		return read[api.PointOutcome](s.must(200, "POST", pointP+"/fail", "{"+body+"}"))
	}
	s.must(409, "POST", pointP+"/fail", "{"+of(0, 4)+"}")
	s.must(409, "POST", pointP+"/fail", `{"lease":"0:999999999","offset":0}`)
	for _, delay := range []api.Seconds{2, 3} { // each partition counts its own attempts
		require.Equal(t, api.PointOutcome{Outcome: "retry", RetryAfterSeconds: delay}, fail(of(0, 0)))
		require.Equal(t, api.PointOutcome{Outcome: "retry", RetryAfterSeconds: delay}, fail(of(2, 3)))
	}
	require.Equal(t, "parked", fail(of(0, 0)).Outcome)
	s.must(200, "PATCH", pointP, `{"parkIn":""}`)
	require.Equal(t, "stopped", fail(`"offset":3`).Outcome)
	require.Contains(t, s.must(409, "POST", pointP+"/skip", `{"offset":5}`).problem().Detail, "run the projector with batches of one")
	require.Empty(t, read[api.Point](s.must(200, "POST", pointP+"/skip", `{"offset":3,"reason":"known bad"}`)).Paused)
	s.requireRestored("update leat.points set generation = 1")
	require.Equal(t, []string{"parked", "committed", "skipped"}, []string{outcome(0), outcome(1), outcome(3)})
	require.Equal(t, "pending", s.sql("select leat.point_outcome('s', 'p', 2)"))

	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	s.must(200, "POST", pointP+"/commit", `{"offset":5}`)
	require.Equal(t, "committed", outcome(0), "it was processed after the reset")
}

func TestPointBacksOffInSQL(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a a"))
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	for _, retry := range []string{`{"strategy":"linear"}`, `{"jitter":2}`, `{"maxDelay":"25h"}`} {
		s.must(422, "PATCH", pointP, `{"retry":`+retry+`}`)
	}
	delay := read[api.PointOutcome](s.must(200, "POST", pointP+"/fail", `{"offset":0}`)).RetryAfterSeconds
	require.InDelta(t, 0.9, float64(delay), 0.1001, "as in a queue")
	const next = "select count(*) from leat.read_point('s', 'p')"
	for delay, count := range map[string]string{"1h": "0", "0s": "2"} {
		s.must(200, "PATCH", pointP, fmt.Sprintf(`{"retry":{"baseDelay":%q,"maxDelay":"1h"}}`, delay))
		s.sql("select leat.fail_point('s', 'p', 0, 'away')")
		require.Equal(t, count, s.sql(next), delay)
	}
	s.sql("select leat.skip_point('s', 'p', 0)")
	require.Equal(t, "1", s.sql(next))
}

func TestPointsInAConfiguration(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const channels = "channels: {s: {kind: stream}, parked: {}}\n"
	const file = channels + `points:
  - {stream: s, point: p, from: earliest, partitions: 2, match: {headers: {type: Paid, n: 1.0}}, parkIn: parked, retry: {baseDelay: 2s}}
  - {stream: s, point: plain}
`
	require.Contains(t, s.apply(file), "create point s \"plain\"\n")
	require.Empty(t, s.plan(file))
	require.Empty(t, s.plan(string(s.must(200, "GET", "/v1/config", "").body)))
	require.Contains(t, string(s.must(200, "GET", "/v1/config", "").body), `{"stream":"s","point":"plain"}`)

	s.publish("s", keyed("a b"))
	s.must(200, "POST", pointP+"/commit", `{"offset":0}`)
	s.must(200, "PATCH", pointP, `{"match":{"pattern":"a"},"maxAttempts":9}`)
	require.Contains(t, s.apply(""), `match.type:"topic">"headers" maxAttempts:9>5`)
	restored := read[api.Point](s.must(200, "GET", pointP, ""))
	require.Equal(t, []any{domain.Offset(1), "headers", 5, "parked"}, []any{restored.Next, restored.Match.Type, restored.MaxAttempts, restored.ParkIn})

	for _, points := range []string{
		"[{stream: s, point: p, partitions: 3}]", "[{stream: parked, point: p}]", "[{stream: s, point: q, from: soon}]", "[{stream: s, point: p, maxAttempts: -1}]",
		"[{stream: s, point: p}, {stream: s, point: p}]", "\n- stream: s\n  point: p\n  match:\n    pattern: #.paid\n",
	} {
		require.Less(t, s.call("POST", "/v1/config/apply", channels+"points: "+points).problem().Status, 500, points)
	}
	s.must(201, "PUT", "/v1/streams/s/points/by-hand", "")
	require.Equal(t, "delete point s \"p\"\n", s.apply(channels+"points: [{stream: s, point: plain}]", "prune=true"))
	require.Len(t, read[api.PointPage](s.must(200, "GET", "/v1/streams/s/points", "")).Points, 2)
	s.requireRestored("update leat.points set generation = 1")
}
