package httpapi_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func TestRepairsReservePartitions(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b"))
	for _, repair := range []struct{ method, path, body string }{
		{"POST", pointP + "/skip", `{"offset":0}`},
		{"POST", pointP + "/reset", `{"from":"1"}`},
		{"PATCH", pointP, `{"match":{"pattern":"*"}}`},
	} {
		conn, old := s.joinPoint(t, "partitions=2&member=old")
		readFrame[api.MessagesFrame](t, conn)
		s.must(200, repair.method, repair.path, repair.body)
		require.Equal(t, domain.PointMoved, readFrame[api.ErrorFrame](t, conn).Problem.Code)
		s.must(409, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":1,"lease":%q}`, old.Leases[1]))

		const reservedUntil = "select max(leased_until) from leat.point_cursors"
		until := s.sql(reservedUntil)
		s.must(200, "POST", pointP+"/reset", `{"from":"1"}`)
		require.Equal(t, until, s.sql(reservedUntil), "a further repair neither ends nor extends the reservation")

		_, other := s.joinPoint(t, "member=other")
		require.Empty(t, other.Leases, "after %s, the old member may still be handling messages", repair.body)
		_, back := s.joinPoint(t, "member=old")
		require.Len(t, back.Leases, 2)
		s.must(204, "DELETE", pointP, "")
	}
}

// outcomes returns what the point "p" has done with each message of the stream "s".
func (s site) outcomes() string {
	return s.sql(`select string_agg(leat.point_outcome('s', 'p', n), ' ' order by n)
		from leat_core.find_start('s') s, generate_series(0, s.end_offset - 1) n`)
}

func (s site) resetPoint(from string) api.Point {
	return read[api.Point](s.must(200, "POST", pointP+"/reset", fmt.Sprintf(`{"from":%q}`, from)))
}

func TestOutcomesAfterResets(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.declare("parked", `{}`)
	s.publish("s", keyed("a a a a a x"))
	s.must(201, "PUT", pointP, `{"from":"1","match":{"pattern":"a"}}`)
	s.must(200, "PATCH", pointP, `{"maxAttempts":1,"parkIn":"parked"}`)
	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	s.must(200, "POST", pointP+"/fail", `{"offset":2}`)
	s.resetPoint("latest")
	const jumped = "skipped committed parked skipped skipped committed"
	require.Equal(t, jumped, s.outcomes())

	s.resetPoint("earliest")
	require.Equal(t, "pending pending pending pending pending pending", s.outcomes())
	s.resetPoint("latest")
	require.Equal(t, jumped, s.outcomes(), "a rewind that is taken back changes nothing")

	s.resetPoint("2")
	s.must(200, "POST", pointP+"/commit", `{"offset":3}`)
	s.must(204, "DELETE", pointP, "")
	s.must(201, "PUT", pointP, `{"from":"5","partitions":3}`)
	require.Equal(t, "skipped committed committed committed skipped pending", s.outcomes(), "a recreated point keeps its history")

	s.sql("select leat_core.align_point('s', 'p', generation, 6, 'test') from leat.points")
	require.Equal(t, "skipped committed committed committed skipped committed", s.outcomes(), "the read model had the last one")
}

func TestOutcomesOfAGroupAfterAReset(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b a b b"))
	_, member := s.joinPoint(t, "partitions=2")
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":3,"lease":%q}`, member.Leases[1]))
	s.resetPoint("latest")
	s.must(200, "PATCH", pointP, `{"partitions":6}`)
	require.Equal(t, "skipped committed skipped committed skipped", s.outcomes())
}

// keepLast has retention remove all messages of the stream "s" but so many.
func (s site) keepLast(messages int) {
	s.must(200, "PATCH", "/v1/channels/s", fmt.Sprintf(`{"policy":{"retention":{"messages":%d}}}`, messages))
	s.sql("select leat_core.trim_streams(100)")
}

func TestOutcomesOfAGroupAfterALoss(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"from":"earliest","partitions":2}`)
	s.publish("s", keyed("a a b a b a a b"))
	_, member := s.joinPoint(t, "partitions=2")
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":0,"lease":%q}`, member.Leases[0]))
	s.must(200, "PATCH", pointP, `{"paused":"repair"}`)
	s.keepLast(2)
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":4,"lease":%q}`, member.Leases[1])) // its handlers were still running

	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":3,"lease":%q}`, member.Leases[0]))
	s.must(200, "POST", pointP+"/commit", `{"offset":6}`)
	const want = "committed skipped committed committed committed skipped committed pending"
	require.Equal(t, want, s.outcomes())
	require.Equal(t, "skipped", read[api.Point](s.must(200, "GET", pointP+"?minOffset=5", "")).Outcome)

	s.requireRestored("update leat.points set paused = ''")
	require.Equal(t, want, s.outcomes())
	s.must(200, "PATCH", pointP, `{"paused":""}`)
	resumed := read[spec.RevisionPage](s.must(200, "GET", "/v1/config/history?limit=1", "")).Revisions[0]
	require.JSONEq(t, `"repair"`, string(resumed.Settings[0].From), "a loss does not hide the settings before it")
}

func TestOutcomesOfCommitsAfterRetention(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"from":"earliest","match":{"pattern":"a"}}`)
	s.publish("s", keyed("a a a a x a a a"))
	s.must(200, "POST", pointP+"/commit", `{"offset":0}`)
	generation := s.resetPoint("earliest").Generation
	s.keepLast(1)

	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":2,"generation":%d}`, generation))
	s.must(200, "POST", "/v1/transactions", `{"commit":[{"stream":"s","point":"p","from":3,"offset":4}]}`)
	s.sql(fmt.Sprintf("select leat.commit_point('s', 'p', 5, 5, %d)", generation))
	s.sql("select leat.commit_point('s', 'p', 6, 7)")
	require.Equal(t, "committed skipped committed skipped committed committed skipped committed", s.outcomes(),
		"a message stays committed if it was so before the reset, if a reader has had it, or if the filter omits it")
}

func TestErasedMessageBlocksNoCommit(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("eve a eve a eve"))
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	s.must(200, "POST", "/v1/erase", `{"routingKey":"eve"}`)
	transact := func(status, offset int) {
		t.Helper()
		s.must(status, "POST", "/v1/transactions", fmt.Sprintf(`{"commit":[{"stream":"s","point":"p","offset":%d}]}`, offset))
	}
	transact(409, 3)
	transact(200, 1)
	s.must(200, "POST", pointP+"/fail", `{"offset":3}`)
	transact(200, 3)
	transact(200, 4) // a handler without a decoder gets the erased message, and commits it
}

func TestPausedReaderLosesOnlyItsOwnMessages(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"match":{"pattern":"a"}}`)
	conn, _ := s.joinPoint(t, "")
	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"retention":{"messages":1}}}`)
	trimDuringPause := func(keys string) {
		s.must(200, "PATCH", pointP, `{"paused":"repair"}`)
		for heartbeat := (api.HeartbeatFrame{}); heartbeat.Paused == ""; {
			_, data, err := conn.Read(t.Context())
			require.NoError(t, err)
			require.NoError(t, json.Unmarshal(data, &heartbeat))
		}
		s.publish("s", keyed(keys))
		s.sql("select leat_core.trim_streams(100)")

		// Once a later message reaches another subscriber, the broker knows of the trim.
		witness := s.connect("/v1/streams/s/subscribe", nil)
		readFrame[api.SubscribedFrame](t, witness)
		s.publish("s", keyed("a"))
		readFrame[api.MessagesFrame](t, witness)

		s.must(200, "PATCH", pointP, `{"paused":""}`)
	}
	trimDuringPause("x x x")
	messages := readFrame[api.MessagesFrame](t, conn).Messages
	require.Len(t, messages, 1)
	require.EqualValues(t, 3, messages[0].Offset)
	s.must(200, "POST", pointP+"/commit", `{"offset":3}`)

	trimDuringPause("x a x")
	require.Equal(t, domain.OffsetGone, readFrame[api.ErrorFrame](t, conn).Problem.Code)
}

func TestFutureStartIsRefused(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a a"))
	in := func(d time.Duration) string { return time.Now().Add(d).UTC().Format(time.RFC3339) }
	future := fmt.Sprintf(`{"from":%q}`, in(10*time.Minute))
	s.must(422, "PUT", pointP, future)
	s.must(422, "GET", "/v1/streams/s/subscribe?point=p&from="+in(time.Hour), "")
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	s.must(200, "PUT", pointP, future) // an existing point ignores it
	require.Contains(t, s.must(422, "POST", pointP+"/reset", future).problem().Detail, "use latest")
	require.Zero(t, read[api.Point](s.must(200, "GET", pointP, "")).Next)
	require.EqualValues(t, 2, s.resetPoint(in(3*time.Second)).Next, "the caller's clock is a little ahead")
}

func TestBringingBackAParkedMessageWarns(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(`channels: {s: {kind: stream}, other: {kind: stream}, parked: {}, in: {kind: exchange, type: fanout}}
links: [{source: in, target: s}]
points: [{stream: s, point: p, maxAttempts: 1, parkIn: parked}]`)
	s.publish("s", keyed("a a a a"))
	s.sql("select leat.commit_point('s', 'p', 0, 0)")
	s.sql("select leat.fail_point('s', 'p', 1, 'bad')")
	s.sql("select leat.commit_point('s', 'p', 2, 3)")
	m := withRows(s, map[int]domain.Offset{0: 3})

	require.Empty(t, s.resetPoint("2").Warning)
	require.Contains(t, s.resetPoint("earliest").Warning, "parked or skipped, the first at offset 1")
	require.Contains(t, m.align(domain.StoredOffset{Offset: 0}).Mismatch, "was reset to offset 0")
	m.recreate(`{"from":"earliest"}`)
	s.must(200, "PATCH", pointP, `{"parkIn":"parked"}`)
	require.Contains(t, m.align(domain.StoredOffset{Offset: 0}).Warning, "parked or skipped, the first at offset 1")
	require.Zero(t, withRows(s, nil).align(domain.StoredOffset{Offset: 0}), "a rebuild applies it")

	for request, warns := range map[string]bool{
		`"target":"s"`: true, `"target":"in","dryRun":true`: true, `"target":"s","dryRun":true,"again":true`: true, `"target":"other"`: false,
	} {
		republish := read[api.Republish](s.must(200, "POST", "/v1/republishes", `{"source":"parked",`+request+`}`))
		require.Equal(t, warns, republish.Warning != "", request)
	}
}
