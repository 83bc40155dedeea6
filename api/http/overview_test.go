package httpapi_test

import (
	"fmt"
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

	overview := read[api.Overview](s.must(200, "GET", "/v1/overview", ""))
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
