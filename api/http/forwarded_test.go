package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

const rejection = `,"action":"deadLetter","reason":"no account","errorClass":"Ledger"`

// rejected publishes a message with the queue's name as its key, and lets it fail.
func (s site) rejected(queue string) domain.MessageID {
	id := s.publish(queue, `{"payload":1,"routingKey":"`+queue+`"}`)
	s.settleNext(queue, 1, "nack", rejection)
	return id
}

// forwarded returns what the lineage and the flow, which must agree, say about the forward of a message.
func (s site) forwarded(id domain.MessageID) *api.Forwarded {
	s.t.Helper()
	alone := s.flow(id, "limit=1").Messages[0]
	for _, m := range read[api.Lineage](s.must(200, "GET", fmt.Sprintf("/v1/messages/%d/lineage", id), "")).Messages {
		if m.MessageID == id {
			require.Equal(s.t, m.Forwarded, alone.Forwarded)
		}
	}
	return alone.Forwarded
}

// passOn lets the only message of a queue with a long TTL expire.
func (s site) passOn(queue string) {
	_, err := s.pool.Exec(s.t.Context(), `update leat.queue_runs r set expires_at = now() from leat.channels c where c.id = r.channel_id and c.name = $1`, queue)
	require.NoError(s.t, err)
	s.sweepUntil(func() bool { return s.ready(queue) == 0 })
}

func TestAForwardedFailureIsAFailure(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(forwardingQueues)
	id := s.rejected("payments")
	want := &api.Forwarded{Outcome: "failed", Reason: "rejected", Error: "Ledger: no account", To: []string{"errors"}}
	require.Equal(t, want, s.forwarded(id))
	summary := fmt.Sprintf("Message %d in payments has failed, and was moved to errors: rejected: Ledger: no account", id)
	require.Equal(t,
		api.FlowStep{MessageID: id, Channel: "payments", Status: "failed", State: "redriven", Error: "rejected: Ledger: no account", Forwarded: want},
		s.awaited(id, "failed", summary).Unfinished[0])

	clerk := s.user("clerk", "application", may("payments", "read"))
	clerk.awaited(id, "failed", "was moved to a channel that the user may not read: rejected: Ledger: no account")
	for _, path := range []string{"flow?wait=1ms", "lineage", "history"} {
		require.NotContains(t, string(clerk.must(200, "GET", fmt.Sprintf("/v1/messages/%d/%s", id, path), "").body), "errors", path)
	}

	s.settleNext("errors", 1, "ack", "")
	s.awaited(id, "failed", summary)
	s.must(204, "DELETE", "/v1/channels/errors?force=true", "")
	s.awaited(id, "failed", summary)
}

func TestAnOperatorsRedriveIsNoForward(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	redriven, corrected := s.rejected("keeps"), s.rejected("keeps")
	require.Nil(t, s.forwarded(redriven))
	s.must(200, "POST", "/v1/queues/keeps/dead-letters/recover", fmt.Sprintf(`{"ids":[%d],"to":"crashes"}`, redriven))
	s.correct("keeps", corrected, `{"payload":2}`)
	for _, id := range (ids{redriven, corrected}) {
		require.Nil(t, s.forwarded(id))
		s.awaited(id, "pending", "waits for a consumer")
	}
}

func TestARetryLoopIsNoFailure(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.publish("wait", `{"payload":1}`)
	s.settleNext("wait", 1, "ack", "") // now it does not look like a delay queue
	s.awaitProjections()

	id := s.rejected("loops")
	require.Equal(t, "retrying", s.forwarded(id).Outcome)
	s.awaited(id, "pending", "in wait waits for a consumer")
	s.passOn("wait")
	s.awaited(id, "pending", "in loops waits for a consumer")
	s.settleNext("loops", 1, "ack", "")
	s.awaited(id, "finished", "")

	s.must(204, "DELETE", "/v1/channels/wait", "")
	s.awaited(id, "finished", "") // the log still shows that it came back
}

// An AMQP binding to a fanout or headers exchange has a key, which routing ignores. pika uses the queue's name by default.
func TestARetryLoopThroughALinkThatIgnoresItsKey(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(`
channels:
  fanout: {kind: exchange, type: fanout}
  headers: {kind: exchange, type: headers}
  wait: {policy: {deadLetterTo: fanout, deadLetterKey: again, deadLetterKeep: false, deadLetterExpired: true, messageTtl: 1h}}
  loops: {policy: {deadLetterTo: wait, deadLetterKeep: false}}
links:
  - {source: fanout, target: headers}
  - {source: headers, target: loops, match: {headers: {kind: mail}}}
`)
	_, err := s.pool.Exec(t.Context(), `update leat.links set pattern = 'ignored'`) // only AMQP can declare such a key
	require.NoError(t, err)
	id := s.publish("loops", `{"payload":1,"headers":{"kind":"mail"}}`)
	s.settleNext("loops", 1, "nack", rejection)
	s.awaited(id, "pending", "in wait waits for a consumer")
	s.passOn("wait")
	s.awaited(id, "pending", "in loops waits for a consumer")
}

func TestAnExpiryIsAFailureExceptInADelayQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.declare("delay", `{"policy":{"deadLetterTo":"expires","deadLetterKeep":false,"deadLetterExpired":true,"messageTtl":"1h"}}`)
	s.publish("expires", `{"payload":1}`)
	s.settleNext("expires", 1, "ack", "")
	id := s.publish("delay", `{"payload":1}`)
	s.passOn("delay")
	s.awaitProjections()
	require.Equal(t, &api.Forwarded{Outcome: "delayed", Reason: "expired", To: []string{"expires"}}, s.forwarded(id))
	s.awaited(id, "pending", "in expires waits for a consumer")

	s.passOn("expires")
	s.awaited(id, "failed", "in expires has failed, and was moved to errors: expired")
}

func TestLastRunThatItsQueueHasForwarded(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(forwardingQueues)
	for _, queue := range []string{"payments", "loops"} {
		s.must(201, "PUT", "/v1/schedules/"+queue, fmt.Sprintf(`{"cron":"0 0 29 2 *","payload":1,"channel":%q,"routingKey":%[1]q}`, queue))
		s.must(201, "POST", "/v1/schedules/"+queue+"/run", "")
		s.settleNext(queue, 1, "nack", rejection)
	}
	s.settleNext("errors", 1, "ack", "")
	run := s.lastRun("payments")
	require.Equal(t, []string{"dead", "payments", "Ledger: no account"}, []string{run.Outcome, run.Channel, run.Error})
	require.Equal(t, []string{"errors"}, run.Forwarded.To)
	require.NotNil(t, run.EndedAt)
	run = s.user("clerk", "application", may("payments", "read")).lastRun("payments")
	require.Equal(t, "dead", run.Outcome)
	require.Empty(t, run.Forwarded.To)

	run = s.lastRun("loops")
	require.Equal(t, []string{"retrying", "wait", "Ledger: no account"}, []string{run.Outcome, run.Channel, run.Error})
	s.passOn("wait")
	s.settleNext("loops", 1, "ack", "")
	require.Equal(t, "acked", s.lastRun("loops").Outcome)
}

func (s site) lastRun(schedule string) *api.ScheduleRun {
	return read[api.Schedule](s.must(200, "GET", "/v1/schedules/"+schedule, "")).LastRun
}

// A queue that forwards its expired messages looks like a delay queue until its first ack, unless it has an expectedWait.
func TestExpectedWaitMarksAWorkQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("errors", `{}`)
	s.declare("reports", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false,"deadLetterExpired":true,"messageTtl":"1h","expectedWait":"1h"}}`)
	s.must(201, "PUT", "/v1/schedules/nightly", `{"cron":"0 0 29 2 *","payload":1,"channel":"reports"}`)
	s.must(201, "POST", "/v1/schedules/nightly/run", "")
	s.passOn("reports")
	require.Equal(t, "failed", s.forwardedFrom("errors").Outcome)
	s.settleNext("errors", 1, "ack", "")
	require.Equal(t, "dead", s.lastRun("nightly").Outcome)
	require.Contains(t, findingsOf(s.overview("").Alerts), "LeatScheduleExpired reports")
}

// Like queues that are declared over AMQP, each of these forwards what expires. Only pause and kept have a TTL.
const retryTiers = `
channels:
  errors: {}
  second: {policy: {deadLetterTo: errors, deadLetterKeep: false, deadLetterExpired: true}}
  pause: {policy: {deadLetterTo: second, deadLetterKeep: false, deadLetterExpired: true, messageTtl: 1h}}
  first: {policy: {deadLetterTo: pause, deadLetterKeep: false, deadLetterExpired: true}}
  direct: {policy: {deadLetterTo: second, deadLetterKeep: false, deadLetterExpired: true}}
  kept: {policy: {deadLetterTo: errors, deadLetterKeep: false, deadLetterExpired: true, messageTtl: 1h, expectedWait: 1h}}
  strict: {policy: {deadLetterTo: kept, deadLetterKeep: false, deadLetterExpired: true}}
`

func TestRetryTiersAreNoFailure(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(retryTiers)
	id := s.rejected("first")
	s.awaited(id, "pending", "in pause waits for a consumer")
	require.Equal(t, "retrying", s.forwardedFrom("pause").Outcome)
	s.passOn("pause")
	require.Equal(t, "retrying", s.forwarded(id).Outcome)
	require.Equal(t, "delayed", s.forwardedFrom("second").Outcome)
	s.settleNext("second", 1, "ack", "")
	s.awaited(id, "finished", "")

	s.awaited(s.rejected("direct"), "failed", "was moved to second")
	s.awaited(s.rejected("strict"), "failed", "was moved to kept")

	// The statistics may not know of this ack yet, but the copy will never expire.
	id = s.rejected("first")
	s.settleNext("pause", 1, "ack", "")
	s.awaited(id, "failed", "was moved to pause")
}

// forwardedFrom says where the first message of a queue came from.
func (s site) forwardedFrom(queue string) *api.Forwarding {
	return read[api.MessagePage](s.must(200, "GET", "/v1/queues/"+queue+"/messages", "")).Messages[0].ForwardedFrom
}
