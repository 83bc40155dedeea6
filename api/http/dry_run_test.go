package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// preview sends a command as a dry run, and checks that it appends no event. fields are those of its JSON body.
func preview[T any](s site, path, fields string) T {
	s.t.Helper()
	before := s.events()
	if fields != "" {
		fields += ","
	}
	result := read[T](s.must(200, "POST", path, "{"+fields+`"dryRun":true}`))
	require.Equal(s.t, before, s.events())
	return result
}

// block gives a key of the FIFO queue f a failed message and some held ones, and returns their IDs.
func (s site) block(key string, held int) (ids []domain.MessageID) {
	for range 1 + held {
		ids = append(ids, s.publish("f", `{"payload":1,"routingKey":"`+key+`"}`))
	}
	s.settleNext("f", 1, "nack", rejection)
	return ids
}

func (s site) countsOf(queue string) api.Counts {
	return *read[api.Channel](s.must(200, "GET", "/v1/channels/"+queue, "")).Counts
}

func TestRecoverClosesCircuits(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("f", `{"mode":"fifo"}`)
	s.declare("repair", `{}`)
	s.declare("nowhere", `{"kind":"exchange","type":"fanout"}`)
	const path = "/v1/queues/f/dead-letters/recover"
	// Each recovery has to do what its dry run has said.
	run := func(fields string) []int64 {
		numbers := func(r api.RecoverResult) []int64 { return []int64{r.Recovered, r.Closed, r.ByClosing, r.CircuitOpen} }
		said := numbers(preview[api.RecoverResult](s, path, fields))
		require.Equal(t, said, numbers(read[api.RecoverResult](s.must(200, "POST", path, "{"+fields+"}"))))
		return said
	}
	s.block("ann", 0)
	s.must(200, "POST", "/v1/queues/f/circuits/ann/close", `{"recover":false}`)
	ann, bob, cy := s.block("ann", 2), s.block("bob", 2), s.block("cy", 1)
	s.must(200, "POST", "/v1/queues/f/circuits/idle/open", "")

	all := preview[api.RecoverResult](s, path, `"all":true,"closeCircuits":true`).Preview
	require.Equal(t, []int64{9, 3, 1}, []int64{all.Selected, all.Circuits, all.Skipped})
	require.Equal(t, []int64{0, 0, 0, 9}, run(`"all":true`))

	// A target that is refused, or that takes nothing, leaves the circuits open.
	s.must(404, "POST", path, `{"all":true,"closeCircuits":true,"to":"missing","dryRun":true}`)
	s.must(404, "POST", path, `{"all":true,"closeCircuits":true,"to":"missing"}`)
	s.must(422, "POST", path, `{"all":true,"closeCircuits":true,"ttl":"1h"}`)
	s.must(422, "POST", path, `{"all":true,"renewTtl":true}`)
	require.EqualValues(t, 9, read[api.RecoverResult](s.must(200, "POST", path, `{"all":true,"closeCircuits":true,"to":"nowhere"}`)).Remaining)
	require.EqualValues(t, 4, s.countsOf("f").OpenCircuits)

	require.Equal(t, []int64{2, 1, 2, 0}, run(fmt.Sprintf(`"ids":[%d],"closeCircuits":true`, cy[1])))
	require.Equal(t, []int64{3, 1, 2, 0}, run(`"filter":{"routingKey":"bob","reason":"rejected"},"closeCircuits":true,"to":"repair"`))
	require.Equal(t, []int64{3, 1, 3, 0}, run(`"filter":{"reason":"circuit_open"},"closeCircuits":true`))
	var delivered []domain.MessageID
	for _, d := range s.poll("f", 7) {
		delivered = append(delivered, d.MessageID)
	}
	require.ElementsMatch(t, append(append(ann, bob[1:]...), cy...), delivered)
	left := s.countsOf("f")
	require.Equal(t, []int64{1, 1, 1}, []int64{left.Dead, left.OpenCircuits, s.countsOf("repair").Ready})
}

func TestDryRunsOfCircuitsAndRemovals(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("f", `{"mode":"fifo"}`)
	for _, key := range []string{"ann", "bob", "cy"} {
		s.block(key, 2)
	}
	last := s.publish("f", `{"payload":1,"routingKey":"dan"}`)
	require.Equal(t, api.PurgeResult{Purged: 7, Held: 6, ToID: last}, preview[api.PurgeResult](s, "/v1/queues/f/purge", ""))
	require.Equal(t, api.CancelResult{Cancelled: 2, Held: 2, ToID: last}, preview[api.CancelResult](s, "/v1/queues/f/cancel", `"routingKey":"ann"`))
	require.Equal(t, api.CancelResult{Cancelled: 1, ToID: last}, preview[api.CancelResult](s, "/v1/queues/f/cancel", `"routingKey":"dan"`))
	dead := preview[api.PurgeDeadLettersResult](s, "/v1/queues/f/dead-letters/purge", `"filter":{"reason":"rejected"}`)
	require.Equal(t, []int64{3, 3}, []int64{dead.Purged, dead.Preview.Circuits})

	const path = "/v1/queues/f/circuits/close-all"
	for _, bad := range []string{`{"routingKeys":[]}`, `{"routingKeys":["ann"],"allPages":true}`, `{"allPages":true,"limit":1}`} {
		s.must(422, "POST", path, bad)
	}
	for _, step := range []struct {
		fields string
		want   api.CloseCircuitsResult
	}{
		{`"routingKeys":["bob","bob","dan"],"recover":false`, api.CloseCircuitsResult{Closed: 1, Remaining: 3}},
		{`"allPages":true`, api.CloseCircuitsResult{Closed: 2, Messages: 6}},
	} {
		said, did := confirm[api.CloseCircuitsResult](s, path, step.fields)
		said.CountedAt = nil
		require.Equal(t, step.want, said)
		require.Equal(t, step.want, did)
	}

	s.declare("q", `{"policy":{"retry":{"baseDelay":"1h"}}}`)
	s.must(201, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"routingKey":"a"},{"payload":2,"routingKey":"b"},{"payload":3,"routingKey":"a"}]}`)
	require.EqualValues(t, 2, preview[api.CancelResult](s, "/v1/queues/q/cancel", `"routingKey":"a"`).Cancelled)
	s.must(200, "POST", "/v1/queues/q/nack", `{"receipts":`+receipts(s.poll("q", 3)...)+`}`)
	require.EqualValues(t, 2, preview[api.RetryNowResult](s, "/v1/queues/q/retry", `"routingKey":"a"`).Retried)
	require.EqualValues(t, 3, preview[api.RetryNowResult](s, "/v1/queues/q/retry", "").Retried)
}

func TestErrorQueueWithOrdinaryMessages(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.publish("errors", `{"payload":"ordinary"}`)
	s.rejected("payments")
	s.rejected("crashes")
	const path = "/v1/queues/errors/dead-letters/return"
	require.EqualValues(t, 1, preview[api.ReturnResult](s, path, `"filter":{"from":"payments"}`).Returned)
	found := read[api.DeadLetterGroups](s.must(200, "GET", "/v1/dead-letters?channel=errors", "")).ErrorQueues[0]
	require.Equal(t, []int64{3, 1}, []int64{found.Messages, found.NotForwarded})
	table := string(s.must(200, "GET", "/v1/queues/errors/messages?limit=1", "", header{"Accept": "text/csv"}).body)
	require.Regexp(t, `(?s)forwardedFrom\.channel.*ordinary.*payments.*crashes`, table)

	said := preview[api.ReturnResult](s, path, `"all":true`)
	done := read[api.ReturnResult](s.must(200, "POST", path, `{"all":true}`))
	require.NotZero(t, said.ToID, "only a dry run has a bound")
	said.Position, said.ToID = done.Position, 0
	require.Equal(t, done, said)
	require.Equal(t, []int64{2, 1}, []int64{done.Returned, done.Remaining})
}

func TestRestore(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("other", `{}`)
	for n := range 5 {
		s.publish("q", fmt.Sprintf(`{"payload":%d}`, n))
	}
	s.must(200, "POST", "/v1/queues/q/purge", "")
	purge := read[api.EventPage](s.must(200, "GET", "/v1/events?channel=q&kind=message.purged", "")).Events[0].Position
	s.must(204, "DELETE", "/v1/channels/q", "")
	s.declare("q", `{"policy":{"limit":{"messages":4,"overflow":"dropOldest"}}}`)

	const path = "/v1/queues/q/restore"
	fields := fmt.Sprintf(`"events":[%d]`, purge)
	s.must(422, "POST", "/v1/queues/other/restore", "{"+fields+"}")
	s.must(422, "POST", path, fmt.Sprintf(`{"events":[%d]}`, purge-1))
	s.must(400, "POST", path, `{}`)
	require.Equal(t, api.RestoreResult{Selected: 5, Restored: 5, Full: "wait"}, preview[api.RestoreResult](s, path, fields))
	require.Equal(t, api.RestoreResult{Selected: 5, Restored: 3, QueueFull: 2}, read[api.RestoreResult](s.must(200, "POST", path, "{"+fields+"}")))

	// Once there is room, a repetition takes exactly the rest.
	s.must(200, "POST", "/v1/queues/q/ack", `{"receipts":`+receipts(s.poll("q", 3)...)+`}`)
	require.Equal(t, api.RestoreResult{Selected: 5, Restored: 2, RestoredBefore: 3}, read[api.RestoreResult](s.must(200, "POST", path, "{"+fields+"}")))
	again := preview[api.RestoreResult](s, path, fields+`,"repeat":true`)
	require.Equal(t, api.RestoreResult{Selected: 5, Restored: 3, RestoredBefore: 5, Waiting: 2, Full: "wait"}, again)
	rest := s.poll("q", 2)
	require.Equal(t, "34", string(rest[0].Payload)+string(rest[1].Payload))
}

func TestPlanReset(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	for n := range 20 {
		s.publish("s", fmt.Sprintf(`{"payload":%d,"routingKey":"k%d"}`, n, n%10))
	}
	s.must(201, "PUT", "/v1/streams/s/points/plain", `{"from":"12"}`)
	s.must(201, "PUT", "/v1/streams/s/points/tenth", `{"from":"12","partitions":2,"match":{"type":"exact","pattern":"k3"}}`)
	events := s.events()
	said := func(point, from string) []any {
		p := read[api.ResetPlan](s.must(200, "POST", "/v1/streams/s/points/"+point+"/reset/plan", `{"from":"`+from+`"}`))
		require.True(t, p.Exact)
		var offsets []domain.Offset
		for _, m := range p.Messages {
			offsets = append(offsets, m.Offset)
		}
		return []any{int(p.Next), int(p.Again), int(p.Missed), fmt.Sprint(offsets)}
	}
	require.Equal(t, []any{0, 12, 0, "[0 1 2 3 4]"}, said("plain", "earliest"))
	require.Equal(t, []any{20, 0, 8, "[]"}, said("plain", "latest"))
	require.Equal(t, []any{12, 0, 0, "[12 13 14 15 16]"}, said("plain", "12"))
	require.Equal(t, []any{0, 1, 0, "[3 13]"}, said("tenth", "earliest"))
	require.Equal(t, []any{20, 0, 1, "[]"}, said("tenth", "latest"))
	for _, from := range []string{"21", "2999-01-01T00:00:00Z"} {
		refusal := s.call("POST", "/v1/streams/s/points/plain/reset", `{"from":"`+from+`"}`).problem()
		require.Equal(t, refusal.Code, s.call("POST", "/v1/streams/s/points/plain/reset/plan", `{"from":"`+from+`"}`).problem().Code)
	}
	require.Equal(t, events, s.events())
}

// A close that would deliver a failed message, and let the newer ones expire, needs a choice on each route.
func TestCloseThatEndsOnAnOlderMessage(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("f", `{"mode":"fifo"}`)
	s.declare("repair", `{}`)
	block := func(key string) domain.MessageID {
		failed := s.block(key, 0)[0]
		s.publish("f", `{"payload":1,"ttl":"1ms","routingKey":"`+key+`"}`)
		s.sql(`select pg_sleep(0.002)::text`)
		return failed
	}
	ann := block("ann")
	block("bob")
	block("cy")
	block("dan")
	s.block("sound", 0)
	const closeAll, recovery = "/v1/queues/f/circuits/close-all", "/v1/queues/f/dead-letters/recover"
	require.Equal(t, domain.WouldExpire, s.must(409, "POST", "/v1/queues/f/circuits/ann/close", "").problem().Code)

	want := api.CloseCircuitsResult{Closed: 1, Messages: 1, WouldExpire: 4}
	said, did := confirm[api.CloseCircuitsResult](s, closeAll, `"allPages":true`)
	said.CountedAt = nil
	require.Equal(t, want, said)
	require.Equal(t, want, did)

	for _, step := range []struct {
		fields string
		want   []int64
	}{
		{`"all":true`, []int64{0, 0, 0, 4, 8}},
		{fmt.Sprintf(`"ids":[%d]`, ann), []int64{0, 0, 0, 1, 0}},
		{`"filter":{"routingKey":"ann"},"letExpire":true`, []int64{1, 1, 1, 0, 0}},
		{`"filter":{"routingKey":"bob"},"renewTtl":true`, []int64{2, 1, 0, 0, 0}},
		{`"filter":{"routingKey":"cy","reason":"rejected"},"to":"repair"`, []int64{1, 1, 1, 0, 0}}, // no older message is left
	} {
		fields := step.fields + `,"closeCircuits":true`
		for _, r := range []api.RecoverResult{preview[api.RecoverResult](s, recovery, fields), read[api.RecoverResult](s.must(200, "POST", recovery, "{"+fields+"}"))} {
			require.Equal(t, step.want, []int64{r.Recovered, r.Closed, r.Expired, r.WouldExpire, r.CircuitOpen}, fields)
		}
	}
	require.EqualValues(t, 1, read[api.CircuitResult](s.must(200, "POST", "/v1/queues/f/circuits/dan/close", `{"letExpire":true}`)).Expired)
}
