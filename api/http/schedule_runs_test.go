package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/queries"
)

func TestLastRunOfASchedule(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("jobs", `{"kind":"exchange","type":"fanout"}`)
	s.declare("graveyard", `{}`)
	s.declare("reports", `{}`)
	s.declare("secret", `{"policy":{"deadLetterTo":"graveyard"}}`)
	s.must(201, "PUT", "/v1/schedules/leap", `{"cron":"0 0 29 2 *","payload":1,"channel":"jobs"}`)
	lastRun := func(user site) *api.ScheduleRun {
		run := read[api.Schedule](user.must(200, "GET", "/v1/schedules/leap", "")).LastRun
		require.Equal(t, run, read[api.ScheduleList](user.must(200, "GET", "/v1/schedules?lastRun=true", "")).Schedules[0].LastRun)
		return run
	}
	unroutable := func() bool {
		schedules, err := queries.New(s.pool).Schedules(t.Context())
		require.NoError(t, err)
		return schedules[0].Unroutable
	}
	require.Nil(t, lastRun(s))
	require.False(t, unroutable())

	publisher := s.user("eve", "application", may("jobs", "publish"))
	publisher.must(201, "POST", "/v1/schedules/leap/run", "")
	require.Nil(t, lastRun(publisher))
	run := lastRun(s)
	require.Equal(t, "unroutable", run.Outcome)
	require.True(t, run.Manual)
	require.Contains(t, run.Actor, "eve")
	require.True(t, unroutable())

	s.must(201, "PUT", "/v1/links", `{"source":"jobs","target":"reports"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"jobs","target":"secret"}`)
	s.must(201, "POST", "/v1/schedules/leap/run", "")
	require.False(t, unroutable())
	s.must(200, "POST", "/v1/queues/reports/ack", `{"receipts":`+receipts(s.poll("reports", 1)...)+`}`)
	require.Equal(t, "waiting", lastRun(s).Outcome)

	held := receipts(s.poll("secret", 1)...)
	require.Equal(t, "running", lastRun(s).Outcome)
	s.must(200, "POST", "/v1/queues/secret/nack", `{"delay":"0s","receipts":`+held+`}`)
	require.Equal(t, "retrying", lastRun(s).Outcome)

	s.must(200, "POST", "/v1/queues/secret/nack", `{"action":"deadLetter","reason":"no disk","receipts":`+receipts(s.poll("secret", 1)...)+`}`)
	run = lastRun(s)
	require.Equal(t, []string{"dead", "secret", "no disk"}, []string{run.Outcome, run.Channel, run.Error})
	require.Equal(t, "routed", lastRun(s.user("bob", "application", may("jobs", "read"))).Outcome)

	s.must(200, "POST", "/v1/queues/secret/dead-letters/recover", `{"all":true}`)
	s.must(200, "POST", "/v1/queues/secret/ack", `{"receipts":`+receipts(s.poll("secret", 1)...)+`}`)
	run = lastRun(s)
	require.Equal(t, "acked", run.Outcome)
	require.NotNil(t, run.EndedAt)
	require.Empty(t, run.Error)
}

func TestARunIntoAPausedQueueIsTheSchedulesOwn(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("snapshots", `{}`)
	s.must(200, "PATCH", "/v1/channels/snapshots", `{"policy":{"paused":"the partner is down"}}`)
	s.must(201, "PUT", "/v1/schedules/snapshot", `{"cron":"0 0 29 2 *","payload":1,"channel":"snapshots"}`)
	s.runDue("snapshot")
	run := s.lastRun("snapshot")
	require.False(t, run.Manual)
	require.Contains(t, run.Actor, "schedule:snapshot")
	require.Equal(t, read[api.StoredMessage](s.must(200, "GET", "/v1/messages/"+run.MessageID.String(), "")).PublishedAt, run.At)
}

// runDue makes a schedule due, and lets the broker run or skip it.
func (s site) runDue(schedule string) {
	_, err := s.pool.Exec(s.t.Context(), `update leat.schedules set next_at = now() where name = $1`, schedule)
	require.NoError(s.t, err)
	s.runTask("schedules")
}

func TestAScheduleSaysThatACircuitHoldsItsRun(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("ledger", `{"mode":"fifo"}`)
	s.must(201, "PUT", "/v1/schedules/close", `{"cron":"0 0 29 2 *","payload":1,"channel":"ledger","routingKey":"books","overlap":"skip"}`)
	show := func(user site) api.Schedule {
		return read[api.Schedule](user.must(200, "GET", "/v1/schedules/close", ""))
	}
	s.runDue("close")
	s.settleNext("ledger", 1, "nack", rejection)
	require.Zero(t, show(s).HeldMessageID, "a run that has failed is finished")

	s.runDue("close")
	held := show(s).MessageID
	require.Equal(t, held, show(s).HeldMessageID)
	s.runDue("close")
	s.must(201, "POST", "/v1/schedules/close/run", "")
	require.Equal(t, held, show(s).SkippedFor)
	require.Equal(t, held, show(s).HeldMessageID, "it is no longer the last run, but causes the skips")
	require.Zero(t, show(s.user("eve", "application", may("ledger", "publish"))).HeldMessageID)
}

func TestAPausedScheduleIsANoticeAndRaisesNoAlert(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("clock", `{"kind":"exchange","type":"fanout"}`)
	s.declare("jobs", `{}`)
	for _, channel := range []string{"clock", "jobs"} {
		s.must(201, "PUT", "/v1/schedules/"+channel, `{"cron":"0 0 29 2 *","payload":1,"ttl":"1ms","channel":"`+channel+`"}`)
		s.must(201, "POST", "/v1/schedules/"+channel+"/run", "")
	}
	s.sweepUntil(func() bool { return s.ready("jobs") == 0 })
	s.letPass(time.Hour)
	require.ElementsMatch(t, []string{"LeatScheduleMissed ", "LeatScheduleExpired jobs"}, findingsOf(s.overview("").Alerts))

	for _, name := range []string{"clock", "jobs"} {
		s.must(200, "PATCH", "/v1/schedules/"+name, `{"paused":"audit"}`)
	}
	require.Empty(t, s.overview("").Alerts)
	metrics := string(s.must(200, "GET", "/metrics", "").body)
	require.Contains(t, metrics, `leat_schedule_paused{schedule="jobs"} 1`)
	require.Contains(t, metrics, `leat_schedule_unroutable{schedule="clock"} 0`)
	require.Contains(t, metrics, `leat_schedule_expired{queue="",schedule="jobs"} 0`)
	require.Contains(t, read[api.Examination](s.must(200, "GET", "/v1/doctor", "")).Checks, api.Check{
		Name: "schedules", OK: true, Detail: "schedule jobs is paused: audit", Mend: "leat schedule resume jobs -- if the pause is no longer needed",
	})
}
