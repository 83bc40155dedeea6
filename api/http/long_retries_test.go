package httpapi_test

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// letBackoffsPass is letPass that also ages due times and the skips of schedules. Leases stay as they are.
func (s site) letBackoffsPass(d time.Duration) {
	s.letPass(d)
	_, err := s.pool.Exec(s.t.Context(), fmt.Sprintf(`set local session_replication_role = replica;
		update leat.events set due_at = due_at - interval '%[1]f s' where kind not in ('message.delivered', 'message.extended');
		update leat.queue_runs set due_at = due_at - interval '%[1]f s' where state <= 1;
		update leat.queue_runs set state = 0, returned = null where state = 1 and due_at < now();
		update leat.schedules set skipped_since = skipped_since - interval '%[1]f s'`, d.Seconds()))
	require.NoError(s.t, err)
}

// hold receives n messages, and returns their receipts as a JSON field.
func (s site) hold(queue string, n int) string {
	deliveries := read[api.PollResult](s.must(200, "POST", "/v1/queues/"+queue+"/poll", fmt.Sprintf(`{"max":%d,"lease":"1h"}`, n))).Deliveries
	require.Len(s.t, deliveries, n)
	receipts := ""
	for _, d := range deliveries {
		receipts += fmt.Sprintf(",%q", d.Receipt)
	}
	return `"receipts":[` + receipts[1:] + `]`
}

func (s site) findingsOfAlert(name string) []string {
	return findingsOf(slices.DeleteFunc(s.overview("").Alerts, func(a api.Alert) bool { return a.Name != name }))
}

func failingQueues(o api.Overview) (names []string) {
	for _, f := range o.Failing {
		names = append(names, f.Labels["queue"])
	}
	return names
}

// Before the alert fires, the queue is not well, wherever its retries are.
func TestFailingQueueIsNotWell(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("q", `{}`)
	s.declare("polling", `{"policy":{"expectedAlerts":["LeatAttemptsFail"]}}`)
	s.declare("snoozed", `{}`)
	s.declare("batch", `{}`)
	for _, queue := range []string{"q", "polling", "snoozed", "batch"} {
		s.publish(queue, `{"payload":1},{"payload":2}`)
	}
	s.publish("batch", `{"payload":3}`)
	s.settleNext("batch", 2, "ack", "")
	s.settleNext("batch", 1, "nack", `,"delay":"1h"`)
	s.settleNext("polling", 2, "nack", `,"delay":"1h"`)
	s.settleNext("snoozed", 1, "nack", `,"delay":"0s"`)
	s.settleNext("snoozed", 2, "release", `,"delay":"1h"`)
	notWell := func(retries string) {
		overview := s.overview("")
		require.Empty(t, overview.Alerts, retries)
		require.Equal(t, []string{"q"}, failingQueues(overview), retries)
		checks := slices.DeleteFunc(read[api.Examination](s.must(200, "GET", "/v1/doctor", "")).Checks, func(c api.Check) bool { return c.Name != "queues" })
		require.Len(t, checks, 1, retries)
		require.Equal(t, "queue q is retrying 2 failed messages, and no attempt is succeeding", checks[0].Detail, retries)
	}
	s.must(200, "POST", "/v1/queues/q/nack", `{`+s.hold("q", 2)+`,"delay":"1h"}`)
	notWell("delayed")
	s.must(200, "POST", "/v1/queues/q/retry", `{}`)
	notWell("due")
	held := s.hold("q", 2)
	notWell("in flight")
	require.Empty(t, read[api.Overview](s.user("stranger", "", may("batch", "read")).must(200, "GET", "/v1/overview", "")).Failing)

	s.must(200, "POST", "/v1/queues/q/ack", `{`+held+`}`)
	require.Empty(t, failingQueues(s.overview("")))
}

// The end of a backoff does not end an outage, although the last failure is long ago by then.
func TestOutageOutlastsItsBackoff(t *testing.T) {
	t.Parallel()
	s := setup(t)
	queues := []string{"cut-short", "ended", "slow"}
	for i, delay := range []string{"2h", "30m", "1s"} {
		s.declare(queues[i], `{}`)
		s.publish(queues[i], `{"payload":1},{"payload":2}`)
		s.must(200, "POST", "/v1/queues/"+queues[i]+"/nack", fmt.Sprintf(`{%s,"delay":%q}`, s.hold(queues[i], 2), delay))
	}
	s.letBackoffsPass(31 * time.Minute)
	s.must(200, "POST", "/v1/queues/cut-short/retry", `{}`)
	want := []string{"LeatAttemptsFail cut-short", "LeatAttemptsFail ended"}
	require.ElementsMatch(t, want, s.findingsOfAlert("LeatAttemptsFail"), "due")
	held := map[string]string{}
	for _, queue := range queues {
		held[queue] = s.hold(queue, 2)
	}
	require.ElementsMatch(t, want, s.findingsOfAlert("LeatAttemptsFail"), "in flight")
	require.Equal(t, []string{"slow"}, failingQueues(s.overview("")))

	for _, queue := range queues {
		s.must(200, "POST", "/v1/queues/"+queue+"/ack", `{`+held[queue]+`}`)
	}
	require.Empty(t, s.overview("").Alerts)
}

// A new priority neither begins nor ends a backoff. A new due time ends one only if there was one.
func TestAlteredMessagesAndBackoffs(t *testing.T) {
	t.Parallel()
	s := setup(t)
	patch := func(queue string, id domain.MessageID, bodies ...string) {
		for _, body := range bodies {
			s.must(200, "PATCH", "/v1/queues/"+queue+"/messages/"+id.String(), body)
		}
	}
	failTwo := func(queue, delay string) domain.MessageID {
		s.declare(queue, `{}`)
		first := s.publish(queue, `{"payload":1},{"payload":2}`)
		s.must(200, "POST", "/v1/queues/"+queue+"/nack", fmt.Sprintf(`{%s,"delay":%q}`, s.hold(queue, 2), delay))
		return first
	}
	failOne := func(queue string) domain.MessageID {
		s.declare(queue, `{}`)
		id := s.publish(queue, `{"payload":1}`)
		s.settleNext(queue, 1, "nack", `,"delay":"1h"`)
		return id
	}
	failTwo("slow", "0s")
	s.hold("slow", 2)
	due := failTwo("due", "0s")
	cutShort := failTwo("cut-short", "30m")
	patch("urgent", failOne("urgent"), `{"priority":3}`, `{"priority":4}`)
	patch("rescheduled", failOne("rescheduled"), `{"delay":"2h"}`, `{"priority":3}`)
	s.declare("snoozed", `{}`)
	for _, last := range [][2]string{{"ack", ""}, {"release", `,"delay":"1h"`}} { // the backoff of an acked message does not count
		s.publish("snoozed", `{"payload":1}`)
		s.settleNext("snoozed", 1, "nack", `,"delay":"0s"`)
		s.settleNext("snoozed", 1, last[0], last[1])
	}
	s.awaitProjections()
	require.Contains(t, failingQueues(s.overview("")), "urgent")

	s.letBackoffsPass(12 * time.Minute)
	patch("slow", s.publish("slow", `{"payload":3}`), `{"priority":3}`)
	patch("slow", s.publish("slow", `{"payload":4,"delay":"1h"}`), `{"delay":"2h"}`, `{"delay":"0s"}`)
	patch("due", due, `{"priority":3}`)
	patch("cut-short", cutShort, `{"priority":3}`, `{"delay":"0s"}`, `{"priority":4}`)
	patch("cut-short", cutShort+1, `{"delay":"0s"}`)
	require.Equal(t, []string{"LeatAttemptsFail cut-short"}, s.findingsOfAlert("LeatAttemptsFail"))
	require.Equal(t, []string{"LeatMessagesKeepFailing urgent"}, s.findingsOfAlert("LeatMessagesKeepFailing"))
	require.ElementsMatch(t, []string{"slow", "due"}, failingQueues(s.overview("")))
}

// A run that never fails itself is ready, so the queue's own alert reports it.
func TestRunBehindAFailingMessageOfItsKeyRaisesAnAlert(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"mode":"fifo"}`)
	s.publish("q", `{"payload":1,"routingKey":"books"}`)
	s.settleNext("q", 1, "nack", `,"delay":"7h"`)
	s.must(201, "PUT", "/v1/schedules/close", `{"cron":"0 0 29 2 *","payload":1,"overlap":"skip","channel":"q","routingKey":"books"}`)
	s.runDue("close")
	s.runDue("close")
	s.letBackoffsPass(11 * time.Minute)
	s.publish("q", `{"payload":2,"routingKey":"other"}`)
	s.settleNext("q", 1, "ack", "")
	require.Equal(t, []string{"LeatMessagesWait q"}, s.findingsOfAlert("LeatMessagesWait"))
	require.Regexp(t, `leat_queue_alert_wait_seconds{queue="q"} [6-9]\d\d`, string(s.must(200, "GET", "/metrics", "").body))
}

func TestScheduleBehindAFailingRunRaisesAnAlert(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	const blocked = "LeatScheduleBlocked"
	declarations := map[string]string{"fifo": `{"mode":"fifo"}`, "expected": `{"policy":{"expectedAlerts":["` + blocked + `"]}}`}
	nack := func(queue, delay string) { s.settleNext(queue, 1, "nack", `,"delay":"`+delay+`"`) }
	for queue, act := range map[string]func(queue string){
		"failing":  func(queue string) { nack(queue, "20m") },
		"fifo":     func(queue string) { nack(queue, "1h") },
		"expected": func(queue string) { nack(queue, "1h") },
		"waiting":  func(string) {},
		"slow":     func(queue string) { s.hold(queue, 1) },
		"slow-retry": func(queue string) {
			nack(queue, "0s")
			s.hold(queue, 1)
		},
		"snoozed": func(queue string) {
			nack(queue, "0s")
			s.settleNext(queue, 1, "release", `,"delay":"1h"`)
		},
	} {
		s.declare(queue, cmp.Or(declarations[queue], `{}`))
		s.must(201, "PUT", "/v1/schedules/"+queue, `{"cron":"0 0 29 2 *","payload":1,"overlap":"skip","channel":"`+queue+`"}`)
		s.runDue(queue)
		act(queue)
		s.runDue(queue)
	}
	s.letBackoffsPass(4 * time.Minute)
	require.Empty(t, s.findingsOfAlert(blocked))

	s.letBackoffsPass(2 * time.Minute)
	want := []string{blocked + " failing", blocked + " fifo"}
	require.ElementsMatch(t, want, s.findingsOfAlert(blocked))
	require.Contains(t, findingsOf(s.overview("").Expected), blocked+" expected")
	doctor := fmt.Sprint(read[api.Examination](s.must(200, "GET", "/v1/doctor", "")).Checks)
	require.Regexp(t, `readers false .*schedule failing has skipped its runs for at least 6 minutes, because message \d+ keeps failing in queue failing`, doctor)
	metrics := string(s.must(200, "GET", "/metrics", "").body)
	require.Regexp(t, `leat_schedule_blocked_seconds{queue="failing",schedule="failing"} [3-9]\d\d`, metrics)
	require.Contains(t, metrics, `leat_schedule_blocked_seconds{queue="",schedule="slow"} 0`)
	require.Contains(t, metrics, `leat_queue_alert_expected{alert="`+blocked+`",queue="expected"} 1`)
	clerk := findingsOf(read[api.Overview](s.user("clerk", "", may("fifo", "publish")).must(200, "GET", "/v1/overview", "")).Alerts)
	require.Contains(t, clerk, blocked+" fifo")
	require.NotContains(t, clerk, blocked+" failing")

	s.letBackoffsPass(15 * time.Minute)
	require.ElementsMatch(t, want, s.findingsOfAlert(blocked), "the retry is due")
	held := s.hold("failing", 1)
	require.ElementsMatch(t, want, s.findingsOfAlert(blocked), "the retry is in flight")

	s.must(200, "POST", "/v1/queues/failing/ack", `{`+held+`}`)
	s.must(200, "PATCH", "/v1/schedules/fifo", `{"paused":"repair"}`)
	require.Empty(t, s.findingsOfAlert(blocked))
}
