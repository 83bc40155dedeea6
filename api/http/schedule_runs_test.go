package httpapi_test

import (
	"testing"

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
