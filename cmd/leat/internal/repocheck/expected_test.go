package repocheck

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// healthySystem is a channel that works as intended, and raises alerts until one setting says so.
type healthySystem struct {
	channel     string
	flags       string // of its declaration
	run         func(a actor)
	falseAlarms string
	setting     string // a flag of leat channel alter; "" if celeryResults covers the channel
	breaks      func(a actor)
	alarms      string
}

const (
	unattended = "LeatNoConsumers LeatMessagesWait"

	celeryResults = `
vhosts:
  /:
    expectations:
      celery-results: {pattern: '^[0-9a-f-]{32,36}$', expectedWait: 25h}
`
)

func waitFor(d time.Duration) func(actor) {
	return func(a actor) {
		a.publish(1, "")
		a.letPass(d)
	}
}

var healthySystems = []healthySystem{
	{
		channel: "nightly", run: waitFor(10 * time.Hour), falseAlarms: unattended,
		setting: "--expected-wait=25h",
		breaks:  waitFor(16 * time.Hour), alarms: unattended,
	},
	{
		channel: "paused", flags: "--paused repairs", run: waitFor(time.Hour), falseAlarms: "LeatMessagesWait",
		setting: "--expected-alerts=LeatMessagesWait",
		breaks:  func(a actor) { a.Leat("resume", a.channel) }, alarms: "LeatNoConsumers",
	},
	{
		channel: "errors", run: waitFor(time.Hour), falseAlarms: unattended,
		setting: "--expected-wait=72h",
		breaks:  waitFor(72 * time.Hour), alarms: unattended,
	},
	{
		channel: "short-lived", flags: longBackoff, falseAlarms: "LeatMessagesExpire",
		run: func(a actor) {
			a.publish(5, `,"ttl":"1ms"`)
			a.letPass(7 * time.Minute)
			a.publish(5, `,"ttl":"1ms"`)
		},
		setting: "--expected-alerts=LeatMessagesExpire,LeatMessagesDropped",
		breaks:  failForMinutes, alarms: "LeatAttemptsFail",
	},
	{
		channel: "polls-by-retrying", flags: longBackoff, run: failForMinutes, falseAlarms: "LeatAttemptsFail",
		setting: "--expected-alerts=LeatAttemptsFail",
		breaks:  waitFor(10 * time.Minute), alarms: unattended,
	},
	{
		channel: "0d2a4c1e-7b0f-3a52-9c6d-5e8f1a2b3c4d", run: waitFor(time.Hour), falseAlarms: unattended,
		breaks: waitFor(25 * time.Hour), alarms: unattended,
	},
	{
		channel: "rate-limited", flags: "--delivery-rate 1 --lease 1h", falseAlarms: "LeatMessagesWait",
		run: func(a actor) {
			a.take(1)
			waitFor(6 * time.Minute)(a)
		},
		setting: "--expected-alerts=LeatMessagesWait",
		breaks:  waitFor(20 * time.Minute), alarms: "LeatMessagesStayInFlight",
	},
	{
		channel: "buffer", flags: "--limit-messages 2 --limit-overflow dropOldest --lease 1h", falseAlarms: "LeatQueueAlmostFull LeatMessagesDropped",
		run: func(a actor) {
			a.take(1)
			for range 4 {
				a.publish(1, "")
			}
		},
		setting: "--expected-alerts=LeatQueueAlmostFull,LeatMessagesDropped",
		breaks:  func(a actor) { a.letPass(20 * time.Minute) }, alarms: "LeatMessagesWait LeatMessagesStayInFlight",
	},
	{
		channel: "live-positions", falseAlarms: "LeatMessagesDropped",
		run: func(a actor) {
			a.succeed(1)
			a.publish(5, `,"ttl":"1ms"`)
		},
		setting: "--expected-alerts=LeatMessagesDropped",
		breaks:  onlyProduce(`,"ttl":"1ms"`), alarms: "LeatMessagesExpire",
	},
	{
		channel: "poller", falseAlarms: "LeatNoConsumers",
		run: func(a actor) {
			a.succeed(1)
			waitFor(61 * time.Second)(a)
		},
		setting: "--expected-wait=10m",
		breaks:  waitFor(10 * time.Minute), alarms: unattended,
	},
	{
		channel: "fast-buffer", flags: "--limit-messages 2 --limit-overflow dropOldest --lease 1h", falseAlarms: "LeatQueueAlmostFull LeatMessagesDropped",
		run: func(a actor) {
			a.take(1)
			for range 4 {
				a.publish(1, "")
			}
		},
		setting: "--expected-alerts=LeatQueueAlmostFull,LeatMessagesDropped",
		breaks: func(a actor) {
			worker := a.SQL(`select r.owner from leat.queue_runs r join leat.channels c on c.id = r.channel_id where c.name = 'fast-buffer' and r.state = 2`)
			a.Sendf("POST /v1/queues/fast-buffer/consumers/release", `{"consumer":%q}`, worker)
			onlyProduce("")(a)
		},
		alarms: "LeatNoConsumers",
	},
}

// onlyProduce lets the producer go on after the worker has stopped.
func onlyProduce(fields string) func(actor) {
	return func(a actor) {
		for _, d := range []time.Duration{20 * time.Minute, 7 * time.Minute} {
			a.letPass(d)
			for range 3 {
				a.publish(1, fields)
			}
		}
	}
}

func failForMinutes(a actor) {
	a.fail(3, "retry")
	a.letPass(7 * time.Minute)
}

// With one setting each, healthy systems raise no alert in the overview, the doctor or Prometheus, until they really break.
func TestRedMeansAct_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		dbtest.Missing(t, "there is no Prometheus: make tools installs it")
	}
	broker := clitest.Serve(t, "--data", clitest.DataFolder(t))
	prometheus := scrape(t, strings.TrimPrefix(broker.URL, "http://"))
	var falseAlarms, alarms []string
	for _, s := range healthySystems {
		if s.setting == "" {
			broker.Sendf("PUT /v1/channels/"+s.channel, `{"amqp":{"vhost":"/"}}`)
		}
		broker.Leat(strings.Fields("channel declare " + s.channel + " " + s.flags)...)
		s.run(actor{Process: broker, t: t, channel: s.channel})
		falseAlarms = append(falseAlarms, alertsOfQueue(s.channel, s.falseAlarms)...)
	}
	requireAlerts(t, broker, prometheus, falseAlarms)

	file := filepath.Join(t.TempDir(), "leat.yml")
	require.NoError(t, os.WriteFile(file, []byte(celeryResults), 0o600))
	broker.Leat("config", "apply", file)
	for _, s := range healthySystems {
		if s.setting != "" {
			broker.Leat("channel", "alter", s.channel, s.setting)
		}
	}
	requireAlerts(t, broker, prometheus, nil)
	var overview api.Overview
	require.NoError(t, json.Unmarshal(broker.Get("/v1/overview"), &overview))
	var expected []string
	for _, alert := range overview.Expected {
		for _, f := range alert.Findings {
			expected = append(expected, fmt.Sprint(alert.Name, " ", f.Labels))
		}
	}
	require.Subset(t, expected, falseAlarms)
	require.Contains(t, string(broker.Get("/v1/doctor")), "LeatAttemptsFail is expected in polls-by-retrying")

	for _, s := range healthySystems {
		s.breaks(actor{Process: broker, t: t, channel: s.channel})
		alarms = append(alarms, alertsOfQueue(s.channel, s.alarms)...)
	}
	requireAlerts(t, broker, prometheus, alarms)
}

// The overview, the doctor and Prometheus agree on which expectedWait applies, and on when a wait has begun.
func TestSameWaitsEverywhere_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		dbtest.Missing(t, "there is no Prometheus: make tools installs it")
	}
	broker := clitest.Serve(t, "--data", clitest.DataFolder(t))
	for _, command := range []string{
		"channel declare plain --kind stream",
		"point create plain nightly --expected-wait 25h",
		"point create plain dead",
		"channel declare slow --kind stream --expected-wait 25h",
		"point create slow nightly",
		"point create slow dead --expected-wait 10m",
		"channel declare recovered --expected-wait 30m",
		"channel declare new --message-ttl 72h --dead-letter-expired --dead-letter-to recovered --expected-wait 10m",
	} {
		broker.Leat(strings.Fields(command)...)
	}
	for _, channel := range []string{"plain", "slow", "new"} {
		waitFor(time.Hour)(actor{Process: broker, t: t, channel: channel})
	}
	broker.SQL(`update leat.point_cursors set committed_at = committed_at - interval '1 hour'`)
	worker := actor{Process: broker, t: t, channel: "recovered"}
	worker.fail(1, "deadLetter")
	worker.letPass(time.Hour)
	broker.Leat("dead-letters", "recover", "recovered", "--all")

	want := alertsOfQueue("new", unattended)
	for _, labels := range []string{"map[point:dead stream:plain]", "map[point:dead stream:slow]"} {
		want = append(want, "LeatNoReaders "+labels, "LeatStreamLag "+labels)
	}
	requireAlerts(t, broker, scrape(t, strings.TrimPrefix(broker.URL, "http://")), want)
}

func alertsOfQueue(queue, names string) (alerts []string) {
	for name := range strings.FieldsSeq(names) {
		alerts = append(alerts, name+" map[queue:"+queue+"]")
	}
	return alerts
}

// letPass makes all that has happened in the channel older.
func (a actor) letPass(d time.Duration) {
	awaitStatistics(a.t, a.Process)
	a.Get("/v1/consumers?wait=1m&minPosition=" + a.SQL(`select max(position) from leat.events`))
	a.SQL(fmt.Sprintf(`do $$
		declare
			channel integer := (select id from leat.channels where name = '%s');
			passed  interval := '%f s';
		begin
			set local session_replication_role = replica;
			update leat.events set at = at - passed where channel_id = channel and kind::text like 'message.%%';
			update leat.channel_minutes set minute = minute - passed where channel_id = channel;
			update leat.consumer_activity set first_seen = first_seen - passed, last_seen = last_seen - passed where channel_id = channel;
		end $$`, a.channel, d.Seconds()))
}
