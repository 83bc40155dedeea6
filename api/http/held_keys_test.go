package httpapi_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// parkedTime is the format of a time in the header leat-parked.
const parkedTime = "2006-01-02T15:04:05.000000Z"

// setupHolding makes the point "p" of the stream "s", which parks a message in the FIFO queue "parked" after one attempt.
func setupHolding(t *testing.T, point string) site {
	t.Helper()
	s := setup(t)
	s.declare("s", versionedStream)
	s.declare("parked", `{"mode":"fifo"}`)
	s.must(201, "PUT", pointP, point)
	require.True(t, read[api.Point](s.must(200, "PATCH", pointP, `{"maxAttempts":1,"parkIn":"parked"}`)).HoldKeys)
	return s
}

// poison reports the last failure of a message with a key.
func (s site) poison(offset int) {
	s.t.Helper()
	problem := s.must(409, "POST", pointP+"/fail", fmt.Sprintf(`{"offset":%d}`, offset)).problem()
	require.Equal(s.t, domain.PointMoved, problem.Code)
	require.Equal(s.t, domain.SubcodeParked, problem.Subcode, problem.Detail)
	require.Nil(s.t, problem.Resume, "with that, clients would go on with their batch")
}

func (s site) heldKeys() int { return read[api.Point](s.must(200, "GET", pointP, "")).HeldKeys }

func (s site) refuses(method, path, body, reason string) {
	s.t.Helper()
	r := s.call(method, path, body)
	require.Contains(s.t, []int{409, 422}, r.status, "%s: %s", body, r.body)
	require.Contains(s.t, string(r.body), reason, body)
}

// requireOffsets reads frames until it has as many messages as there are offsets.
func requireOffsets(t *testing.T, conn *websocket.Conn, want ...domain.Offset) {
	t.Helper()
	var got []domain.Offset
	for len(got) < len(want) {
		frame := readFrame[api.MessagesFrame](t, conn)
		require.Equal(t, api.FrameMessages, frame.Type)
		for _, m := range frame.Messages {
			got = append(got, m.Offset)
		}
	}
	require.Equal(t, want, got)
}

func sendFrames(t *testing.T, conn *websocket.Conn, frames ...string) {
	t.Helper()
	for _, frame := range frames {
		require.NoError(t, conn.Write(t.Context(), websocket.MessageText, []byte(frame)))
	}
}

func TestHeldMessagesAreParkedAtTheCursor(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{}`)
	s.publish("s", keyed("a b a a c a b"))
	first, _ := s.joinPoint(t, "")
	requireOffsets(t, first, 0, 1, 2, 3, 4, 5, 6)
	s.poison(0)
	require.Equal(t, domain.PointMoved, readFrame[api.ErrorFrame](t, first).Problem.Code)

	conn, began := s.joinPoint(t, "")
	require.True(t, began.Filtered && began.HoldKeys)
	requireOffsets(t, conn, 1)
	sendFrames(t, conn, `{"type":"ack","offset":1}`)
	s.must(503, "GET", pointP+"?minOffset=2&wait=30ms", "") // an ack alone does not say that the message is handled
	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	requireOffsets(t, conn, 4)
	sendFrames(t, conn, `{"type":"autoCommit"}`, `{"type":"ack","offset":4}`)
	requireOffsets(t, conn, 6)
	require.Equal(t, "parked committed parked parked committed parked pending", s.outcomes())
	require.InDelta(t, 1, s.samples()[`leat_stream_point_held_keys{point="p",stream="s"}`], 0)
	s.requireStreamsMatchLog(t)

	s.refuses("POST", pointP+"/reset", `{"from":"5"}`, "still has the parked message at offset 5")
	s.refuses("PATCH", pointP, `{"parkIn":""}`, "holds keys in queue parked")
	s.refuses("DELETE", "/v1/channels/parked", "", "that point p of stream s has parked")
	s.raises("LE034", "select leat.read_point('s', 'p')")

	// The key is held while its messages are in flight, and free once they are acked.
	copies := s.poll("parked", 4)
	original := read[api.StreamPage](s.must(200, "GET", "/v1/streams/s/messages?from=5", "")).Messages[0]
	require.JSONEq(t, fmt.Sprintf(`{"leat-parked": {"stream": "s", "point": "p", "offset": 5, "version": 4, "held": true, "messageId": %d, "publishedAt": %q,
		"reason": "an earlier message of its key is parked"}}`, original.MessageID, original.PublishedAt.Format(parkedTime)), string(copies[3].Headers))
	require.Equal(t, []any{new(original.Offset), original.Version}, []any{copies[3].Offset, copies[3].Version})
	s.publish("s", keyed("a c"))
	sendFrames(t, conn, `{"type":"ack","offset":6}`)
	requireOffsets(t, conn, 8)
	s.must(200, "POST", "/v1/queues/parked/ack", `{"receipts":`+receipts(copies...)+`}`)
	s.settleNext("parked", 1, "ack", "")
	s.publish("s", keyed("a"))
	sendFrames(t, conn, `{"type":"ack","offset":8}`)
	requireOffsets(t, conn, 9)
	require.Zero(t, s.heldKeys())
	s.resetPoint("earliest")
}

func TestWhatHoldsAKey(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{}`)
	s.publish("s", keyed("dead skipped erased")+`,{"payload":1},`+keyed("dead skipped erased")+`,{"payload":1}`)
	for offset := range 3 {
		s.poison(offset)
	}
	s.must(200, "POST", pointP+"/fail", `{"offset":3}`)
	s.reject("parked")
	s.reject("parked")
	require.Equal(t, 3, s.heldKeys())
	s.must(200, "POST", "/v1/queues/parked/circuits/skipped/close", `{"recover":false}`)
	s.erase(`{"channel":"s","routingKey":"erased","reason":"test"}`)
	s.viewsAgree()
	require.Equal(t, 1, s.heldKeys())
	conn, _ := s.joinPoint(t, "")
	requireOffsets(t, conn, 5, 6, 7)
	require.Equal(t, "parked", s.sql("select leat.point_outcome('s', 'p', 4)"))
}

func TestHoldingKeepsTheAttemptsOfOtherPartitions(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{"partitions":2}`)
	s.must(200, "PATCH", pointP, `{"maxAttempts":2}`)
	s.publish("s", keyed("a b"))
	s.must(200, "POST", pointP+"/fail", `{"offset":0}`)
	s.must(200, "POST", pointP+"/fail", `{"offset":1}`)
	s.poison(0)
	s.poison(1)
	s.requireStreamsMatchLog(t)
}

func TestPointStopsAtAThousandHeldKeys(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{}`)
	s.sql(`select leat.publish_batch('parked', array_agg('1'::text), array_agg(n::text)) from generate_series(1, 999) n`)
	s.publish("s", keyed("a b"))
	s.poison(0)
	require.Equal(t, "stopped", read[api.PointOutcome](s.must(200, "POST", pointP+"/fail", `{"offset":1,"reason":"bug"}`)).Outcome)
	point := s.pointNamed("p")
	require.Equal(t, "offset 1 failed, and 1000 keys are held: bug", point.Paused)
	require.Equal(t, 1000, point.HeldKeys)
}

// A restored read model takes its point back to before a held key's first parked message, and behind a repair.
func TestHeldKeysAfterARestore(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{}`)
	applied := s.publish("s", keyed("x repaired a a a b"))
	s.must(200, "POST", pointP+"/commit", `{"offset":0}`)
	s.poison(1)
	s.settleNext("parked", 1, "ack", "")
	s.must(200, "POST", pointP+"/commit", `{"offset":2}`)
	s.poison(3)
	stored := fmt.Sprintf(`{"offsets":[{"partition":0,"offset":0,"messageId":%d}],"locked":[-1,0]}`, applied)
	warning := read[domain.Alignment](s.must(200, "POST", pointP+"/align", stored)).Warning
	require.Contains(t, warning, "lacks offset 2")
	require.Contains(t, warning, "applied from queue parked, the first at offset 1")
	conn, _ := s.joinPoint(t, "")
	requireOffsets(t, conn, 2)
	sendFrames(t, conn, `{"type":"autoCommit"}`, `{"type":"ack","offset":2}`)
	requireOffsets(t, conn, 5)
}

// A held key can park thousands of messages between those of other keys. A projector's check reads all their events, and would
// take minutes if its cost were quadratic.
func TestManyParkedOffsetsAreWaivedQuickly(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{}`)
	_, err := s.pool.Exec(t.Context(), `insert into leat.events (kind, at, channel_id, data)
		select 'point.altered', now(), p.channel_id,
			jsonb_build_object('point', 'old', 'outcome', 'parked', 'failures', jsonb_build_object('offset', 2 * n))
		from leat.points p, generate_series(1, 20000) n`)
	require.NoError(t, err)
	began := time.Now()
	require.Equal(t, "20000", s.sql(`select count(*)::text
		from leat.points p, unnest(leat_core.waived_offsets(jsonb_populate_record(p, '{"name":"old"}'), 0))`))
	require.Less(t, time.Since(began), 15*time.Second)
}

func TestQueueOfHeldKeysLosesNothing(t *testing.T) {
	t.Parallel()
	s := setupHolding(t, `{}`)
	s.declare("other", `{"mode":"fifo"}`)
	s.declare("errors", `{}`)
	s.must(201, "PUT", "/v1/streams/s/points/second", "")
	for setting, policy := range map[string]string{
		"messageTtl": `{"messageTtl":"1h"}`, "limit.messages": `{"limit":{"messages":5}}`, "limit.bytes": `{"limit":{"bytes":5}}`,
		"deadLetterRetention": `{"deadLetterRetention":"1h"}`, "deadLetterTo": `{"deadLetterTo":"errors"}`, "deleteAfter": `{"deleteAfter":"1h"}`,
		"circuit.enabled": `{"circuit":{"enabled":false}}`, "circuit.threshold": `{"circuit":{"threshold":2}}`,
	} {
		s.refuses("PATCH", "/v1/channels/parked", `{"policy":`+policy+`}`, setting)
		s.declare(setting, `{"mode":"fifo","policy":`+policy+`}`)
		s.refuses("PATCH", pointP, `{"parkIn":"`+setting+`"}`, "its "+setting+" is not")
	}
	const taken = "belongs to point p of stream s"
	s.refuses("PATCH", "/v1/streams/s/points/second", `{"parkIn":"parked","holdKeys":false}`, taken)
	s.refuses("PATCH", "/v1/streams/s/points/second", `{"parkIn":"parked"}`, "point p of stream s parks in it too")
	s.refuses("PATCH", "/v1/channels/other", `{"policy":{"deadLetterTo":"parked"}}`, taken)
	s.refuses("PUT", "/v1/links", `{"source":"s","target":"parked"}`, taken)
	s.must(201, "PUT", "/v1/links", `{"source":"s","target":"other"}`)
	s.refuses("PATCH", pointP, `{"parkIn":"other"}`, "a link from s leads to it")
	s.refuses("PATCH", pointP, `{"parkIn":"errors","holdKeys":true}`, "needs a FIFO queue")

	s.must(http.StatusNoContent, "DELETE", "/v1/channels/parked", "")
	require.Empty(t, s.plan(s.export("")))
	s.refuses("PUT", "/v1/channels/parked", `{}`, "must be fifo")
	s.declare("parked", `{"mode":"fifo"}`)

	// A point that is created again must not take over copies that lie ahead of it.
	s.publish("s", keyed("a"))
	s.poison(0)
	s.must(http.StatusNoContent, "DELETE", pointP, "")
	s.must(201, "PUT", pointP, "")
	s.refuses("PATCH", pointP, `{"parkIn":"parked"}`, "has yet to reach")
	s.resetPoint("latest")
	s.joinPoint(t, "")
	s.refuses("PATCH", pointP, `{"parkIn":"parked"}`, "while the point has a reader")
	require.False(t, read[api.Point](s.must(200, "PATCH", pointP, `{"parkIn":"parked","holdKeys":false}`)).HoldKeys)
	require.False(t, read[api.Point](s.must(200, "PATCH", pointP, `{"parkIn":"parked"}`)).HoldKeys, "the queue is not new")
}

func TestHoldKeysInAConfiguration(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const ttl = "policy: {messageTtl: 1h}"
	const form = `{channels: {s: {kind: stream}, parked: {mode: fifo, %s}, other: {mode: fifo}}, points: [{stream: s, point: p, maxAttempts: 1, %s}]}`
	holding := fmt.Sprintf(form, "", "parkIn: parked")
	require.Contains(t, s.plan(holding), "holdKeys")
	s.converge(holding)
	require.Contains(t, s.export(""), `"holdKeys":true`)
	s.publish("s", keyed("a"))
	s.poison(0)
	s.refuses("POST", "/v1/config/apply", fmt.Sprintf(form, ttl, "parkIn: parked"), "holds keys in this queue")
	s.refuses("POST", "/v1/config/apply", fmt.Sprintf(form, "", "parkIn: other"), "holds keys in queue parked")

	// One file can end the holding and change the queue. A point that does not hold keys stays so.
	s.converge(fmt.Sprintf(form, ttl, "parkIn: parked, holdKeys: false"))
	s.converge(holding)
	require.Contains(t, s.export(""), `"holdKeys":false`)
	s.converge(fmt.Sprintf(form, "", "parkIn: other"))
	require.True(t, s.pointNamed("p").HoldKeys)
	s.converge(holding)
	require.Equal(t, 1, s.heldKeys())
	s.requireStreamsMatchLog(t)
}

func TestHoldingKeysNeedsMoreThanPublishing(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("s", versionedStream)
	s.declare("parked", `{"mode":"fifo"}`)
	s.must(201, "PUT", pointP, "")
	bob := s.user("bob", "application", may("s", "consume"), may("parked", "publish"))
	bob.must(403, "PATCH", pointP, `{"parkIn":"parked"}`)
	bob.must(200, "PATCH", pointP, `{"parkIn":"parked","holdKeys":false}`)
	bob.must(200, "PATCH", pointP, `{"parkIn":"parked"}`)
	bob.must(403, "PATCH", pointP, `{"holdKeys":true}`)
	s.user("eve", "application", may("s", "consume"), may("parked", "consume")).must(200, "PATCH", pointP, `{"holdKeys":true}`)
}

func TestHoldKeysInNeedsRightsOnlyForWhatIsMissing(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	const hold = `{"holdKeysIn":"parked"}`
	s.declare("s", `{"kind":"stream"}`)
	reader := s.user("reader", "application", may("s", "consume"), may("parked", "consume"))
	parker := s.user("parker", "application", may("s", "consume"), may("parked", "consume", "publish"))
	require.Contains(t, reader.must(403, "PUT", pointP, hold).problem().Detail, "publish")
	require.Contains(t, parker.must(403, "PUT", pointP, hold).problem().Detail, "configure")
	s.must(404, "GET", pointP, "")

	s.user("owner", "application", may("s", "consume"), may("parked", "consume", "publish", "configure")).must(201, "PUT", pointP, hold)
	reader.must(200, "PUT", pointP, hold)
	s.must(204, "DELETE", pointP, "")
	parker.must(201, "PUT", pointP, hold)
	s.user("stranger", "application", may("s", "consume")).must(403, "PUT", pointP, hold)
}

func TestHoldKeysInDeclaresWhatIsMissing(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const hold = `{"holdKeysIn":"parked"}`
	s.declare("s", `{"kind":"stream"}`)
	point := read[api.Point](s.must(201, "PUT", pointP, hold))
	require.True(t, point.HoldKeys && point.SingleActive && point.ParkIn == "parked")
	require.Equal(t, point.Generation, read[api.Point](s.must(200, "PUT", pointP, hold)).Generation, "another instance disturbs no reader")
	s.must(204, "DELETE", "/v1/channels/parked", "")
	s.must(200, "PUT", pointP, hold)
	s.must(200, "GET", "/v1/channels/parked", "")

	const other = "/v1/streams/s/points/other"
	s.declare("lossy", `{"mode":"fifo","policy":{"messageTtl":"1h"}}`)
	s.refuses("PUT", other, hold, "parks in it too")
	s.refuses("PUT", other, `{"holdKeysIn":"lossy"}`, "its messageTtl is not 0s")
	s.refuses("PUT", other, `{"holdKeysIn":"s"}`, "no FIFO queue")
	s.refuses("PUT", other, `{"holdKeysIn":"new","from":"latest"}`, "can only be combined")
	s.refuses("PUT", other, `{"holdKeysIn":"new","partitions":65}`, "from 1 to 64")
	s.refuses("PUT", pointP, `{"holdKeysIn":"new"}`, "it parks in parked")
	s.refuses("PUT", pointP, `{"holdKeysIn":"parked","partitions":2}`, "has partitions = 1")
	s.must(200, "PATCH", pointP, `{"holdKeys":false}`)
	s.refuses("PUT", pointP, hold, "its holdKeys is off")
	s.must(404, "GET", other, "")

	s.apply(`points: [{stream: s, point: other}]`)
	s.refuses("PUT", other, `{"holdKeysIn":"new"}`, "Give it parkIn: new")
	s.apply(`points: []`, "prune=true")
	require.Contains(t, s.must(404, "PUT", other, `{"holdKeysIn":"new"}`).problem().Detail, "was pruned")
	s.must(404, "GET", "/v1/channels/new", "")
}
