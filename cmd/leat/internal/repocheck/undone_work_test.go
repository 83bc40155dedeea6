package repocheck

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// workload is a channel, and what its producers and consumers do twice: seven minutes ago, and now.
type workload struct {
	channel string
	flags   string // of its declaration
	act     func(a actor)
	alerts  []string
}

const longBackoff = "--max-deliveries 20 --base-delay 1h --max-delay 1h"

var healthyWorkloads = []workload{
	{channel: "idle", act: func(actor) {}},
	{channel: "succeeds", act: func(a actor) { a.succeed(5) }},
	{channel: "mostly-succeeds", flags: longBackoff, act: func(a actor) {
		a.succeed(20)
		a.fail(2, "retry")
	}},
	{channel: "recovered", flags: longBackoff, act: func(a actor) {
		if a.earlier {
			a.fail(20, "retry")
		} else {
			a.succeed(1)
		}
	}},
	{channel: "few-expire", act: func(a actor) {
		a.succeed(5)
		a.publish(1, `,"ttl":"1ms"`)
	}},
	{channel: "tomorrow", act: func(a actor) { a.publish(5, `,"delay":"24h"`) }},
	{channel: "long-jobs", flags: "--lease 1h", act: func(a actor) { a.take(2) }},
	{channel: "slow-run", flags: "--lease 1h", act: func(a actor) { a.skipBehindARun(func(string) {}) }},
	{channel: "delays", flags: "--dead-letter-expired --dead-letter-to sink --dead-letter-keep=false", act: func(a actor) { a.publish(5, `,"ttl":"1ms"`) }},
	{channel: "filters", flags: "--kind exchange --type topic", act: func(a actor) {
		a.Leat("link", "declare", a.channel, "history", "--pattern", "wanted")
		a.runSchedule("wanted")
		a.publish(5, `,"routingKey":"wanted"`)
		a.publish(5, `,"routingKey":"other"`)
	}},
}

var troubledWorkloads = []workload{
	{"outage", longBackoff, func(a actor) { a.fail(15, "retry") }, []string{"LeatAttemptsFail map[queue:outage]"}},
	{"all-die", "--max-deliveries 1", func(a actor) { a.fail(3, "retry") }, []string{"LeatAttemptsFail map[queue:all-die]", "LeatDeadLetters map[queue:all-die]"}},
	{"crashes", longBackoff + " --lease 1s", func(a actor) { a.take(3) }, []string{"LeatAttemptsFail map[queue:crashes]"}},
	{"poison", longBackoff, func(a actor) {
		if a.earlier {
			a.fail(1, "retry")
		}
	}, []string{"LeatMessagesKeepFailing map[queue:poison]"}},
	{"forwards", "--dead-letter-to sink --dead-letter-keep=false", func(a actor) {
		a.fail(2, "deadLetter")
		a.succeed(3)
	}, []string{"LeatFailuresForwarded map[queue:forwards]"}},
	{"all-expire", "", func(a actor) { a.publish(5, `,"ttl":"1ms"`) }, []string{"LeatMessagesExpire map[queue:all-expire]"}},
	{"discards", "", func(a actor) { a.fail(5, "discard") }, []string{"LeatMessagesDropped map[queue:discards]"}},
	{"overflows", "--limit-messages 1 --limit-overflow dropOldest", func(a actor) {
		for range 3 {
			a.publish(1, "")
		}
		a.succeed(1)
	}, []string{"LeatMessagesDropped map[queue:overflows]"}},
	{"no-links", "--kind exchange --type fanout", func(a actor) { a.publish(5, "") }, []string{"LeatUnroutable map[exchange:no-links]"}},
	{"renamed-keys", "--kind exchange --type topic", func(a actor) {
		a.Leat("link", "declare", a.channel, "history", "--pattern", "wanted")
		a.publish(5, `,"routingKey":"other"`)
		a.publish(1, `,"routingKey":"wanted"`)
	}, []string{"LeatUnroutable map[exchange:renamed-keys]"}},
	{"nightly", "--kind exchange --type topic", func(a actor) {
		a.Leat("link", "declare", a.channel, "history", "--pattern", "wanted")
		a.publish(1, `,"routingKey":"wanted"`)
		a.runSchedule("misspelt")
	}, []string{"LeatScheduleMissed map[schedule:nightly]"}},
	{"bad-run", longBackoff, func(a actor) {
		a.skipBehindARun(func(receipt string) { a.Sendf("POST /v1/queues/"+a.channel+"/nack", `{"receipts":[%q]}`, receipt) })
		a.succeed(20)
	}, []string{"LeatScheduleBlocked map[queue:bad-run schedule:bad-run]"}},
	{"backup", "--message-ttl 1ms", func(a actor) {
		if a.earlier {
			a.runSchedule("backup")
		}
	}, []string{"LeatScheduleExpired map[queue:backup schedule:backup]", "LeatMessagesDropped map[queue:backup]"}},
}

// Each way in which work silently does not get done raises its alert in the overview, the doctor and Prometheus, and what only looks
// like one raises nothing.
func TestUndoneWorkIsReported_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		dbtest.Missing(t, "there is no Prometheus: make tools installs it")
	}
	broker := clitest.Serve(t, "--data", clitest.DataFolder(t))
	broker.Leat("channel", "declare", "history", "--kind", "stream")
	broker.Leat("channel", "declare", "sink")
	broker.Leat("pause", "sink") // so that it needs no consumer
	want := runWorkloads(t, broker, slices.Concat(healthyWorkloads, troubledWorkloads))
	prometheus := scrape(t, strings.TrimPrefix(broker.URL, "http://"))
	requireAlerts(t, broker, prometheus, want)

	doctor := broker.Exits(1, "", "doctor").Out
	require.Regexp(t, `WRONG: every attempt in queue outage has failed for at least \d+ minutes \(30 messages\); `+
		`the commonest error is "connection refused". Fix: leat failures outage -- .* leat retry outage\n`, doctor)
	require.Regexp(t, `WRONG: every attempt in queue crashes .* "the lease expired"`, doctor)
	require.Contains(t, doctor, "notice: 1 message of queue poison kept failing")
	gauges := string(broker.Get("/metrics"))
	require.Contains(t, gauges, `leat_queue_failed_attempts_total{queue="all-die"} 6`)
	require.Contains(t, gauges, `leat_queue_messages_retrying{queue="outage"} 30`)

	for _, w := range troubledWorkloads {
		deleteChannel(t, broker, w.channel)
	}
	requireAlerts(t, broker, prometheus, nil)
}

// deleteChannel also waits for a background task that holds the channel beyond the deletion's lock timeout.
func deleteChannel(t *testing.T, broker *clitest.Process, channel string) {
	t.Helper()
	var status int
	var response []byte
	require.Eventually(t, func() bool {
		status, response = broker.Try("DELETE /v1/channels/"+channel+"?force=true", "")
		return !strings.Contains(string(response), `"code":"busy"`)
	}, clitest.Timeout, 10*time.Millisecond)
	require.Equal(t, 2, status/100, "%s: %s", channel, response)
}

// runWorkloads returns the alerts that the workloads have to raise.
func runWorkloads(t *testing.T, broker *clitest.Process, workloads []workload) (alerts []string) {
	t.Helper()
	for _, w := range workloads {
		broker.Leat(strings.Fields("channel declare " + w.channel + " " + w.flags)...)
		w.act(actor{broker, t, w.channel, true})
		alerts = append(alerts, w.alerts...)
	}
	awaitStatistics(t, broker)
	// In two steps, because a backdated event may have been counted in the minute that another row moves to.
	broker.SQL(`update leat.channel_minutes set minute = minute + interval '100000 h';
		update leat.channel_minutes set minute = minute - interval '100000 h 7 min' where minute > now() + interval '1 day'`)
	for _, w := range workloads {
		w.act(actor{broker, t, w.channel, false})
	}
	awaitStatistics(t, broker)
	return alerts
}

// awaitStatistics waits until the short leases and TTLs have ended, and the statistics have counted that.
func awaitStatistics(t *testing.T, broker *clitest.Process) {
	t.Helper()
	require.Eventually(t, func() bool {
		return broker.SQL(`select count(*) from leat.queue_runs where least(due_at, expires_at) < now() + interval '10 seconds' and died_at is null`) == "0"
	}, clitest.Timeout, 100*time.Millisecond)
	broker.Get("/v1/stats?wait=1m&minPosition=" + broker.SQL(`select max(position) from leat.events`))
}

// actor is the producer and the consumer of a channel.
type actor struct {
	*clitest.Process
	t       *testing.T
	channel string
	earlier bool
}

func (a actor) publish(n int, fields string) {
	messages := strings.Repeat(`,{"payload":1`+fields+`}`, n)
	a.Sendf("POST /v1/channels/"+a.channel+"/messages", `{"messages":[%s]}`, messages[1:])
}

func (a actor) runSchedule(key string) {
	a.Leat("schedule", "declare", a.channel, "1", "--cron", "0 3 * * *", "--to", a.channel, "--key", key)
	a.Leat("schedule", "run", a.channel)
}

// skipBehindARun gives a regular run to handle. Its schedule has then been skipping for seven minutes.
func (a actor) skipBehindARun(handle func(receipt string)) {
	if !a.earlier {
		return
	}
	a.Leat("schedule", "declare", a.channel, "1", "--cron", "0 3 29 2 *", "--to", a.channel, "--overlap", "skip")
	makeDue := func() {
		a.SQL(`update leat.schedules set next_at = now() where name = '` + a.channel + `'`)
		require.Eventually(a.t, func() bool {
			return a.SQL(`select count(*) from leat.schedules where next_at <= now()`) == "0"
		}, clitest.Timeout, 100*time.Millisecond)
	}
	makeDue()
	handle(clitest.Value[api.PollResult](a.Process, "poll", a.channel).Deliveries[0].Receipt)
	makeDue()
	a.SQL(fmt.Sprintf(`set session_replication_role = replica;
		update leat.schedules set skipped_since = skipped_since - interval '7 minutes' where name = '%[1]s';
		update leat.events set at = at - interval '7 minutes'
		where kind = 'message.retried' and channel_id = (select id from leat.channels where name = '%[1]s')`, a.channel))
}

// take publishes and receives messages, and returns their receipts as JSON.
func (a actor) take(n int) []byte {
	a.publish(n, "")
	var receipts []string
	for _, d := range clitest.Value[api.PollResult](a.Process, "poll", a.channel, "--max", fmt.Sprint(n)).Deliveries {
		receipts = append(receipts, d.Receipt)
	}
	require.Len(a.t, receipts, n, a.channel)
	text, err := json.Marshal(receipts)
	require.NoError(a.t, err)
	return text
}

func (a actor) succeed(n int) {
	a.Sendf("POST /v1/queues/"+a.channel+"/ack", `{"receipts":%s}`, a.take(n))
}

func (a actor) fail(n int, action string) {
	a.Sendf("POST /v1/queues/"+a.channel+"/nack", `{"receipts":%s,"action":%q,"reason":"connection refused"}`, a.take(n), action)
}
