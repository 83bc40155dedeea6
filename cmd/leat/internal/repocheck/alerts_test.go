package repocheck

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// stuckBroker runs a broker on which much has gone wrong an hour ago.
func stuckBroker(t *testing.T) *clitest.Process {
	t.Helper()
	broker := brokerWithAll(t)
	broker.Leat("channel", "alter", "q", "--limit-messages", "1")
	broker.Leat("channel", "declare", "short", "--kind", "stream", "--retention-messages", "1")
	broker.Leat("point", "create", "short", "paused")
	broker.Leat("pause", "short", "paused")
	broker.Leat("channel", "declare", "busy", "--lease", "1h")
	broker.Leat("channel", "declare", "failing", "--mode", "fifo")
	for _, channel := range []string{"q", "s", "short", "short", "busy", "busy", "failing"} {
		broker.Leat("publish", channel, "1")
	}
	broker.Leat("poll", "busy", "--max", "1")
	broker.Leat("nack", "failing", clitest.Value[api.PollResult](broker, "poll", "failing").Deliveries[0].Receipt, "--action", "deadLetter")
	broker.Leat("projection", "stop", "failures")

	database, err := pgx.Connect(t.Context(), clitest.Value[api.Status](broker, "status").DatabaseURL)
	require.NoError(t, err)
	defer func() { require.NoError(t, database.Close(context.WithoutCancel(t.Context()))) }()
	_, err = database.Exec(t.Context(), `set local session_replication_role = replica;
		update leat.events set at = at - interval '1 hour' where kind in ('message.published', 'message.delivered');
		update leat.point_cursors set committed_at = committed_at - interval '1 hour'`)
	require.NoError(t, err)
	return broker
}

// firingIn evaluates the shipped rules in Prometheus. Each result is a rule's name with the labels.
func firingIn(t *testing.T, prometheus string) (firing []string) {
	t.Helper()
	text, err := os.ReadFile("../../../../docs/monitoring/alerts.yml")
	require.NoError(t, err)
	var file struct {
		Groups []struct {
			Rules []struct{ Alert, Expr string }
		}
	}
	require.NoError(t, yaml.Load(text, &file))
	for _, rule := range file.Groups[0].Rules {
		for _, sample := range ask(t, prometheus, rule.Expr) {
			fields, _ := sample.(map[string]any)
			labels, _ := fields["metric"].(map[string]any)
			maps.DeleteFunc(labels, func(name string, _ any) bool { return slices.Contains([]string{"__name__", "job", "instance"}, name) })
			firing = append(firing, fmt.Sprint(rule.Alert, " ", labels))
		}
	}
	return firing
}

// The console's overview, the doctor and Prometheus report the same alerts.
func TestSameRulesEverywhere_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		dbtest.Missing(t, "there is no Prometheus: make tools installs it")
	}
	broker := stuckBroker(t)
	prometheus := scrape(t, strings.TrimPrefix(broker.URL, "http://"))
	want := []string{
		"LeatNoConsumers map[queue:q]", "LeatMessagesWait map[queue:q]", "LeatMessagesWait map[queue:busy]", "LeatQueueAlmostFull map[queue:q]",
		"LeatNoReaders map[point:p stream:s]", "LeatStreamLag map[point:p stream:s]", "LeatStreamLag map[point:paused stream:short]", "LeatMirrorLag map[mirror:m]",
		"LeatReaderLostMessages map[point:paused stream:short]", "LeatReaderStopped map[mirror:m]", "LeatReaderStopped map[projection:failures]",
		"LeatDeadLetters map[queue:failing]", "LeatCircuitOpen map[queue:failing]", "LeatMessagesStayInFlight map[queue:busy]",
	}
	requireAlerts(t, broker, prometheus, want)

	alone := clitest.Command(t.Context(), "", "doctor", "--database-url", clitest.Value[api.Status](broker, "status").DatabaseURL)
	require.NotZero(t, alone.Code)
	require.Regexp(t, `readers +WRONG: point p of stream s is 1 message behind, and has had no reader for 6\d minutes. Fix: leat point show s p\n`, alone.Out)
	require.Regexp(t, `queues +notice: queue failing has 1 dead letter from the last 10 minutes`, alone.Out)
}

// requireAlerts waits until the overview, the doctor and Prometheus report exactly the wanted alerts.
func requireAlerts(t *testing.T, broker *clitest.Process, prometheus string, want []string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		var overview api.Overview
		require.NoError(c, json.Unmarshal(broker.Get("/v1/overview"), &overview))
		var console, lines, doctor []string
		for _, alert := range overview.Alerts {
			for _, f := range alert.Findings {
				console, lines = append(console, fmt.Sprint(alert.Name, " ", f.Labels)), append(lines, fmt.Sprint(alert.Name, f.Fix, alert.Notice))
			}
		}
		require.ElementsMatch(c, console, firingIn(t, prometheus))
		// Ignore disk alerts, which depend on the test machine.
		require.ElementsMatch(c, want, slices.DeleteFunc(console, func(alert string) bool { return alert == "LeatDiskFillsUp map[]" }))

		var examination api.Examination
		require.NoError(c, json.Unmarshal(broker.Get("/v1/doctor"), &examination))
		for _, check := range examination.Checks {
			if check.Alert != "" {
				doctor = append(doctor, fmt.Sprint(check.Alert, check.Mend, check.OK))
			}
		}
		require.ElementsMatch(c, lines, doctor)
	}, clitest.Timeout, time.Second)
}
