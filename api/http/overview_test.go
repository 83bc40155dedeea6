package httpapi_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// A message's wait time starts at its publish, or at the end of its delay. Messages in a delay queue (one that forwards
// them on expiry) do not count as waiting.
func TestOverviewMeasuresWaits(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, name := range []string{"empty", "due", "old"} {
		s.declare(name, `{}`)
	}
	s.declare("delay", `{"policy":{"messageTtl":"1d","deadLetterExpired":true,"deadLetterTo":"empty"}}`)
	due := s.publish("due", `{"payload":1,"delay":"2h"}`)
	s.publish("due", `{"payload":2,"delay":"1d"}`)
	old := s.publish("old", `{"payload":1}`)
	s.publish("old", `{"payload":2}`)
	s.publish("delay", `{"payload":1}`)
	_, err := s.pool.Exec(t.Context(), `set local session_replication_role = replica;
		update leat.events set at = at - interval '3 hours';
		update leat.queue_runs set due_at = due_at - interval '3 hours'`)
	require.NoError(t, err)

	overview := s.overview("")
	var got []string
	for _, b := range overview.Backlogs {
		got = append(got, fmt.Sprint(b.Queue, " ", b.OldestMessageID, " ", b.WaitSeconds.Duration().Round(time.Hour)))
	}
	require.Equal(t, []string{"old " + old.String() + " 3h0m0s", "due " + due.String() + " 1h0m0s", "delay 0 0s"}, got)
	require.Equal(t, []int64{4, 4, 1}, []int64{int64(overview.Queues), overview.Ready, overview.Delayed})
	require.Equal(t, "LeatNoConsumers", overview.Alerts[0].Name)
	require.Equal(t, 2, overview.Alerts[0].Count)
}

// A queue with an alert is listed with its counts, even if ten others have waited longer.
func TestOverviewHasTheFiguresOfAlerts(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for i := range 10 {
		s.declare(fmt.Sprint("fine", i), `{}`)
		s.publish(fmt.Sprint("fine", i), `{"payload":1}`)
	}
	s.declare("full", `{"policy":{"limit":{"messages":1}}}`)
	s.publish("full", `{"payload":1,"delay":"1h"}`)

	overview := read[api.Overview](s.must(200, "GET", "/v1/overview", ""))
	require.Len(t, overview.Backlogs, 10)
	require.Equal(t, []api.Backlog{{Queue: "full", Delayed: 1}}, overview.AlertBacklogs)
	require.InDelta(t, 1, overview.Alerts[0].Findings[0].Value, 0)
}

// The overview has ten findings of an alert, unless it is asked for more. The doctor has all.
func TestOldFindingsHideNoNewOne(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for i := range 11 {
		s.declare(fmt.Sprint("q", i), `{}`)
		s.publish(fmt.Sprint("q", i), `{"payload":1}`)
	}
	s.letPass(2 * time.Minute)
	require.Len(t, s.overview("").Alerts[0].Findings, 10)
	require.Len(t, s.overview("?limit=11").Alerts[0].Findings, 11)
	require.Len(t, s.overview("?limit=11").Backlogs, 11)
	s.must(422, "GET", "/v1/overview?limit=0", "")
	require.Contains(t, fmt.Sprint(read[api.Examination](s.must(200, "GET", "/v1/doctor", ""))), "queue q10 has")
}

func (s site) overview(query string) api.Overview {
	s.awaitProjections()
	return read[api.Overview](s.must(200, "GET", "/v1/overview"+query, ""))
}

func (s site) awaitProjections() {
	var position int64
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), `select max(position) from leat.events`).Scan(&position))
	s.must(200, "GET", fmt.Sprint("/v1/stats?wait=1m&minPosition=", position), "")
}

// letPass makes the log and the statistics older.
func (s site) letPass(d time.Duration) {
	s.awaitProjections()
	// The minutes take a detour, because one that moves directly can meet another that has not moved yet.
	_, err := s.pool.Exec(s.t.Context(), fmt.Sprintf(`set local session_replication_role = replica;
		update leat.events set at = at - interval '%[1]f s';
		update leat.channel_minutes set minute = minute + interval '100000 h';
		update leat.channel_minutes set minute = minute - interval '100000 h' - interval '%[1]f s'`, d.Seconds()))
	require.NoError(s.t, err)
}

// settleNext receives messages one by one, and settles each.
func (s site) settleNext(queue string, n int, verb, fields string) {
	for range n {
		deliveries := read[api.PollResult](s.must(200, "POST", "/v1/queues/"+queue+"/poll", `{"max":1}`)).Deliveries
		require.Len(s.t, deliveries, 1)
		s.must(200, "POST", "/v1/queues/"+queue+"/"+verb, fmt.Sprintf(`{"receipts":[%q]%s}`, deliveries[0].Receipt, fields))
	}
}

// findingsOf names each finding by its alert and its channel.
func findingsOf(alerts []api.Alert) (found []string) {
	for _, alert := range alerts {
		for _, f := range alert.Findings {
			found = append(found, alert.Name+" "+f.Labels["queue"]+f.Labels["stream"]+f.Labels["exchange"])
		}
	}
	return found
}

// A forwarded dead letter is no recovery, and a message that goes round a loop is one message.
func TestOverviewReportsAnOutageInARetryLoop(t *testing.T) {
	t.Parallel()
	s := setup(t)
	messages := map[string]int{"one": 1, "three": 3}
	for queue, n := range messages {
		s.declare(queue, `{}`)
		s.declare(queue+".wait", `{"policy":{"messageTtl":"1ms","deadLetterExpired":true,"deadLetterKeep":false,"deadLetterTo":"`+queue+`"}}`)
		s.must(200, "PATCH", "/v1/channels/"+queue, `{"policy":{"deadLetterKeep":false,"deadLetterTo":"`+queue+`.wait"}}`)
		for range n {
			s.publish(queue, `{"payload":1}`)
		}
	}
	round := func() {
		for queue, n := range messages {
			s.settleNext(queue, n, "nack", `,"action":"deadLetter"`)
		}
		s.sweepUntil(func() bool { return s.ready("one") == 1 && s.ready("three") == 3 })
	}
	round()
	s.letPass(7 * time.Minute)
	round()
	round()

	alerts := slices.DeleteFunc(s.overview("").Alerts, func(a api.Alert) bool { return a.Name == "LeatNoConsumers" })
	require.Equal(t, []string{"LeatAttemptsFail three", "LeatMessagesKeepFailing one"}, findingsOf(alerts))
	require.Contains(t, alerts[0].Findings[0].Detail, "(3 messages)")
	require.Regexp(t, "^leat failures three -- .* retry loop", alerts[0].Findings[0].Fix)
}

func (s site) ready(queue string) int64 {
	return read[api.Channel](s.must(200, "GET", "/v1/channels/"+queue, "")).Counts.Ready
}

func (s site) sweepUntil(done func() bool) {
	require.Eventually(s.t, func() bool {
		s.runTask("sweep")
		return done()
	}, time.Minute, 10*time.Millisecond)
}

// Only a backoff extends an outage beyond its last failure.
func TestSnoozedJobsAreNoOutage(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, queue := range []string{"snoozed", "mixed"} {
		s.declare(queue, `{}`)
		s.publish(queue, `{"payload":1},{"payload":2},{"payload":3}`)
		s.settleNext(queue, 1, "nack", `,"delay":"0s"`)
		s.settleNext(queue, 1, "release", `,"delay":"1h"`)
	}
	for range 2 {
		s.settleNext("snoozed", 1, "nack", `,"delay":"0s"`)
		s.settleNext("snoozed", 1, "release", `,"delay":"1h"`)
		s.settleNext("mixed", 1, "nack", `,"delay":"1h"`)
	}
	s.letPass(7 * time.Minute)
	overview := s.overview("")
	require.Equal(t, []string{"LeatAttemptsFail mixed"}, findingsOf(overview.Alerts))
	require.EqualValues(t, 6, overview.Retrying)
}

// A delay queue forwards to a fixed target or by key, and stays one until it acks a message. It delays no message without a TTL.
func TestDelayQueueHasNeverAcked(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("target", `{}`)
	const fixed = `{"policy":{"deadLetterExpired":true,"deadLetterKeep":false,"deadLetterTo":"target"}}`
	s.declare("peeked", fixed)
	s.declare("worked", fixed)
	s.declare("no-ttl", fixed)
	s.declare("by-key", `{"policy":{"deadLetterExpired":true},"amqp":{"vhost":"/","arguments":{"x-dead-letter-exchange":""}}}`)
	for _, queue := range []string{"peeked", "worked", "by-key"} {
		s.publish(queue, `{"payload":1,"ttl":"1d"},{"payload":2,"ttl":"1d"}`)
	}
	s.publish("no-ttl", `{"payload":1,"ttl":"1d"},{"payload":2}`)
	s.settleNext("peeked", 1, "release", "")
	s.settleNext("worked", 1, "ack", "")
	s.letPass(time.Hour)
	waiting := func() []string {
		return findingsOf(slices.DeleteFunc(s.overview("").Alerts, func(a api.Alert) bool { return a.Name == "LeatNoConsumers" }))
	}
	require.ElementsMatch(t, []string{"LeatMessagesWait worked", "LeatMessagesWait no-ttl"}, waiting())

	_, err := s.pool.Exec(t.Context(), `delete from leat.channel_totals`)
	require.NoError(t, err)
	require.Contains(t, waiting(), "LeatMessagesWait worked", "missing statistics do not say that it has never acked")
}

// No message waits long in a buffer that turns over quickly. Expecting the drops must not hide that its worker has stopped.
func TestBufferWithoutItsWorker(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const limit = `"limit":{"messages":1,"overflow":"dropOldest"}`
	queues := []string{"plain", "stopped", "working"}
	s.declare("plain", `{"policy":{`+limit+`}}`)
	for _, queue := range queues[1:] {
		s.declare(queue, `{"policy":{`+limit+`,"expectedAlerts":["LeatQueueAlmostFull","LeatMessagesDropped"]}}`)
	}
	overflow := func() {
		for _, queue := range queues {
			s.publish(queue, `{"payload":1}`)
			s.publish(queue, `{"payload":2}`)
		}
	}
	overflow()
	s.letPass(7 * time.Minute)
	s.settleNext("working", 1, "ack", "")
	overflow()
	require.Equal(t, []string{"LeatNoConsumers stopped", "LeatQueueAlmostFull plain", "LeatMessagesDropped plain"}, findingsOf(s.overview("").Alerts))
}

func TestExpiredRunThatBecomesADeadLetter(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("errors", `{}`)
	s.declare("later", `{}`)
	s.declare("kept", `{"policy":{"deadLetterExpired":true}}`)
	s.declare("forwarded", `{"policy":{"deadLetterExpired":true,"deadLetterKeep":false,"deadLetterTo":"errors"}}`)
	s.declare("delay", `{"policy":{"deadLetterExpired":true,"deadLetterKeep":false,"deadLetterTo":"later"}}`)
	s.publish("forwarded", `{"payload":1}`)
	s.settleNext("forwarded", 1, "ack", "")
	run := func(queue, ttl string) {
		s.must(200, "POST", "/v1/config/apply", fmt.Sprintf(`{"schedules":{%q:{"cron":"0 3 29 2 *","channel":%[1]q,"payload":1,"ttl":%q}}}`, queue, ttl))
		s.must(201, "POST", "/v1/schedules/"+queue+"/run", "")
	}
	expired := func() []string {
		return findingsOf(slices.DeleteFunc(s.overview("").Alerts, func(a api.Alert) bool { return a.Name != "LeatScheduleExpired" }))
	}
	for _, queue := range []string{"kept", "forwarded", "delay"} {
		run(queue, "1ms")
	}
	s.sweepUntil(func() bool { return s.ready("errors") == 1 && s.ready("later") == 1 })
	require.ElementsMatch(t, []string{"LeatScheduleExpired kept", "LeatScheduleExpired forwarded"}, expired())

	s.must(200, "POST", "/v1/queues/kept/dead-letters/recover", `{"all":true}`)
	s.settleNext("kept", 1, "ack", "")
	run("forwarded", "1h")
	s.settleNext("forwarded", 1, "nack", `,"action":"deadLetter"`)
	require.Equal(t, []string{"LeatScheduleExpired forwarded"}, expired(), "a recovered run has succeeded, and a rejected one has not")

	run("forwarded", "1h")
	s.settleNext("forwarded", 1, "ack", "")
	require.Empty(t, expired())
}

func TestExpiredRunIsANoticeUntilOneSucceeds(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("jobs", `{}`)
	s.declare("clock", `{"kind":"exchange","type":"fanout"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"clock","target":"jobs"}`)
	channels := map[string]string{"direct": "jobs", "routed": "clock"}
	declare := func(ttl string) {
		for name, channel := range channels {
			s.must(200, "POST", "/v1/config/apply", fmt.Sprintf(`{"schedules":{%q:{"cron":"0 3 29 2 *","channel":%q,"payload":1,"ttl":%q}}}`, name, channel, ttl))
		}
	}
	run := func(ttl string) {
		declare(ttl)
		for name := range channels {
			s.must(201, "POST", "/v1/schedules/"+name+"/run", "")
		}
	}
	run("1ms")
	s.sweepUntil(func() bool { return s.ready("jobs") == 0 })
	s.letPass(5 * time.Hour)
	want := []string{"LeatScheduleExpired jobs", "LeatScheduleExpired jobs"}
	require.Equal(t, want, findingsOf(s.overview("").Alerts))
	require.True(t, s.overview("").Alerts[0].Notice)
	require.Empty(t, read[api.Overview](s.user("clerk", "", may("clock", "publish")).must(200, "GET", "/v1/overview", "")).Alerts)

	run("1h")
	require.Equal(t, want, findingsOf(s.overview("").Alerts), "the next run has not succeeded yet")
	declare("2h")
	require.Equal(t, want, findingsOf(s.overview("").Alerts), "a change of the schedule is no success")
	s.settleNext("jobs", 2, "ack", "")
	require.Empty(t, s.overview("").Alerts)
}

func TestTheBrokerIsNoConsumer(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.publish("q", `{"payload":1}`)
	s.poll("q", 1)
	_, err := s.pool.Exec(t.Context(), `select leat_core.move_runs(clock_timestamp(), 'message.extended', r.channel_id, 'leat', array[r.ctid], r.due_at) from leat.queue_runs r`)
	require.NoError(t, err)
	var position int64
	require.NoError(t, s.pool.QueryRow(t.Context(), `select max(position) from leat.events`).Scan(&position))
	consumers := read[api.ConsumerList](s.must(200, "GET", fmt.Sprint("/v1/consumers?wait=1m&minPosition=", position), "")).Consumers
	require.Len(t, consumers, 1)
}

// The alert names the commonest error since the last ack, but only to users who may read the queue. The next ack ends it.
func TestOverviewReportsAnOutage(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("q", `{"policy":{"retry":{"baseDelay":"1h","maxDelay":"1h"}}}`)
	settle := func(verb, fields string) {
		s.publish("q", `{"payload":1}`)
		body := fmt.Sprintf(`{"receipts":[%q]%s}`, s.poll("q", 1)[0].Receipt, fields)
		settled := read[api.SettleResult](s.must(200, "POST", "/v1/queues/q/"+verb, body))
		s.must(200, "GET", fmt.Sprint("/v1/stats?wait=1m&minPosition=", settled.Position), "")
	}
	overview := func(user site) api.Overview { return read[api.Overview](user.must(200, "GET", "/v1/overview", "")) }
	for range 3 {
		settle("nack", `,"reason":"an earlier incident"`)
	}
	settle("ack", "")
	settle("nack", `,"reason":"no bank for order 4711"`)
	settle("nack", `,"reason":"no bank for order 4712"`)
	settle("nack", `,"reason":"timeout"`)
	require.Empty(t, overview(s).Alerts)

	_, err := s.pool.Exec(t.Context(), `update leat.channel_minutes set minute = minute - interval '7 minutes'`)
	require.NoError(t, err)
	reader := overview(s.user("reader", "", may("q", "read")))
	require.Equal(t, []api.Backlog{{Queue: "q", Delayed: 6, Retrying: 6, Failed: 6, Error: "no bank for order 4712"}}, reader.AlertBacklogs)
	publisher := overview(s.user("publisher", "", may("q", "publish")))
	require.Equal(t, "LeatAttemptsFail", publisher.Alerts[0].Name)
	require.NotContains(t, fmt.Sprint(publisher), "no bank")
	require.Empty(t, overview(s.user("stranger", "", may("other", "read"))).Alerts)

	settle("ack", "")
	require.Empty(t, overview(s).Alerts)
}

func TestOverviewSaysWhyThingsArePaused(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(`
channels:
  mail: {policy: {paused: repair}}
  ledger: {kind: stream}
points: [{stream: ledger, point: nightly}]
schedules:
  leap: {cron: "0 3 29 2 *", channel: mail, payload: 1}
`)
	s.must(200, "PATCH", "/v1/streams/ledger/points/nightly", `{"paused":"migration"}`)
	s.must(200, "PATCH", "/v1/schedules/leap", `{"paused":"audit"}`)
	want := []api.Pause{
		{Kind: "queue", Name: "mail", Reason: "repair"},
		{Kind: "point", Name: "ledger/nightly", Reason: "migration"},
		{Kind: "schedule", Name: "leap", Reason: "audit"},
	}
	require.Equal(t, want, s.overview("").Pauses)
	reader := s.user("reader", "application", may("ledger", "read"))
	require.Equal(t, want[1:2], read[api.Overview](reader.must(200, "GET", "/v1/overview", "")).Pauses)
}
