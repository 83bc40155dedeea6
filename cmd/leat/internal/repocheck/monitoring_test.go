package repocheck

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// metric describes a metric as GET /metrics exposes it.
type metric struct {
	kind, help string
	labels     []string
}

// brokerWithAll runs a broker with one resource of each kind (queue, stream, exchange, replication point and so on), so
// that it exposes the metrics for each.
func brokerWithAll(t *testing.T, flags ...string) *clitest.Process {
	t.Helper()
	broker := clitest.Serve(t, append(flags, "--data", clitest.DataFolder(t))...) // free disk space is only known for a private server
	database, err := pgx.Connect(t.Context(), clitest.Value[api.Status](broker, "status").DatabaseURL)
	require.NoError(t, err)
	defer func() { require.NoError(t, database.Close(context.WithoutCancel(t.Context()))) }()
	_, err = database.Exec(t.Context(), `create table watermill_t ("offset" bigint, uuid text, payload json, metadata json, transaction_id xid8)`)
	require.NoError(t, err)
	broker.Leat("channel", "declare", "q", "--limit-messages", "1000")
	broker.Leat("channel", "declare", "s", "--kind", "stream")
	broker.Leat("channel", "declare", "x", "--kind", "exchange", "--type", "fanout")
	broker.Leat("point", "create", "s", "p")
	broker.Leat("relay", "declare", "r", "--topic", "t", "--to", "q")
	noNATS := httptest.NewUnstartedServer(nil)
	noNATS.Config.ConnState = func(conn net.Conn, _ http.ConnState) { _ = conn.Close() }
	noNATS.Start()
	t.Cleanup(noNATS.Close)
	broker.Leat("mirror", "declare", "m", "--stream", "s", "--to", "nats://"+noNATS.Listener.Addr().String()+"/S")
	broker.Leat("schedule", "declare", "n", "x", "--cron", fmt.Sprintf("0 %d * * *", (time.Now().UTC().Hour()+12)%24), "--to", "q") // scheduled so that it never fires during the test
	return broker
}

// metricsOf returns the metrics of a broker that has one resource of each kind: a queue, a stream, an exchange and so
// on.
func metricsOf(t *testing.T) map[string]*metric {
	t.Helper()
	broker := brokerWithAll(t, "--archive", t.TempDir())
	broker.Leat("channel", "alter", "q", "--expected-alerts", "LeatNoConsumers", "--expected-wait", "1h")
	broker.Leat("channel", "alter", "s", "--expected-alerts", "LeatNoReaders", "--expected-wait", "1h")
	broker.Leat("point", "alter", "s", "p", "--expected-wait", "1h")
	broker.Leat("channel", "alter", "x", "--expected-alerts", "LeatUnroutable")
	broker.Sendf("PUT /v1/log/archives/a", `{"location":"/backup","from":1,"to":1}`)
	broker.Leat("channel", "declare", "leat-outbox.shop", "--kind", "stream")
	broker.Sendf("PUT /v1/outboxes/shop/report", `{}`)
	file := filepath.Join(t.TempDir(), "leat.yml")
	clitest.WriteFile(t, file, "channels: {configured: {}}") // only an applied file can drift
	broker.Leat("config", "apply", file)
	text := string(broker.Get("/metrics"))
	found := map[string]*metric{}
	for _, about := range regexp.MustCompile(`(?m)^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n((?:[^#].*\n)+)`).FindAllStringSubmatch(text, -1) {
		m := &metric{help: about[2], kind: about[3]}
		for _, label := range regexp.MustCompile(`[{,](\w+)="`).FindAllStringSubmatch(about[4], -1) {
			if !slices.Contains(m.labels, label[1]) && label[1] != "le" {
				m.labels = append(m.labels, label[1])
			}
		}
		found[about[1]] = m
	}
	return found
}

// metricRows lists the metrics of Leat.
func metricRows(t *testing.T) string {
	t.Helper()
	metrics := metricsOf(t)
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(metrics)) {
		if m := metrics[name]; strings.HasPrefix(name, "leat_") {
			rows = append(rows, []string{code(name), m.kind, strings.Join(m.labels, ", "), m.help})
		}
	}
	return tableOf([]string{"Metric", "Type", "Labels", "Description"}, rows)
}

// query is a PromQL expression, with the text templates, such as alert annotations, that refer to the labels of its
// results.
type query struct {
	name, expression, text string
}

var (
	metricName  = regexp.MustCompile(`\b(?:leat|process|go)_\w+`)
	selector    = regexp.MustCompile(`(\w+)\s*(?:=~|!~|!=|=)\s*"`)
	grouping    = regexp.MustCompile(`\bby \(([^)]+)\)`)
	usedLabel   = regexp.MustCompile(`{{\s*(?:\$labels\.)?(\w+)\s*}}`)
	seriesOfOne = regexp.MustCompile(`_(bucket|sum|count)$`)
)

// check fails the test if a PromQL query uses a metric or label that the broker does not expose.
func (q query) check(t *testing.T, metrics map[string]*metric) {
	t.Helper()
	known := []string{"job", "instance", "le"} // Prometheus adds job and instance when it scrapes
	names := metricName.FindAllString(q.expression, -1)
	if !strings.Contains(q.expression, "up{") {
		require.NotEmpty(t, names, q.name)
	}
	for _, name := range names {
		m := metrics[name]
		if m == nil {
			m = metrics[seriesOfOne.ReplaceAllString(name, "")]
			require.NotNil(t, m, "%s: there is no metric %s", q.name, name)
			require.Equal(t, "histogram", m.kind, "%s: %s", q.name, name)
		}
		known = append(known, m.labels...)
	}
	used := selector.FindAllStringSubmatch(q.expression, -1)
	for _, labels := range grouping.FindAllStringSubmatch(q.expression, -1) {
		for label := range strings.SplitSeq(labels[1], ",") {
			used = append(used, []string{"", strings.TrimSpace(label)})
		}
	}
	for _, label := range append(used, usedLabel.FindAllStringSubmatch(q.text, -1)...) {
		require.Contains(t, known, label[1], "%s: %s", q.name, q.expression)
	}
}

// The alert rules and the dashboard use only metrics and labels that a broker exposes. Each alert is listed in
// docs/operations/monitoring.md.
func TestAlertsAndDashboard_Long(t *testing.T) {
	t.Parallel()
	metrics := metricsOf(t)
	texts := clitest.ReadFiles(t, []string{"../../../../docs/monitoring/alerts.yml", "../../../../docs/operations/monitoring.md"})

	var alerts struct {
		Groups []struct {
			Name  string
			Rules []struct {
				Alert, Expr, For    string
				Labels, Annotations map[string]string
			}
		}
	}
	require.NoError(t, yaml.Load([]byte(texts["../../../../docs/monitoring/alerts.yml"]), &alerts, yaml.WithKnownFields()))
	require.Len(t, alerts.Groups[0].Rules, 37)
	for _, rule := range alerts.Groups[0].Rules {
		query{rule.Alert, rule.Expr, rule.Annotations["summary"]}.check(t, metrics)
		require.NotEmpty(t, rule.Annotations["summary"], rule.Alert)
		require.Contains(t, []string{"critical", "warning", "info"}, rule.Labels["severity"], rule.Alert)
		require.Regexp(t, "(?m)^\\| (`\\w+`, )?`"+rule.Alert+"`(, `\\w+`)? \\|[^|]{10,}\\|[^|]{10,}\\|$", texts["../../../../docs/operations/monitoring.md"])
	}

	for _, q := range dashboardQueries(t) {
		q.check(t, metrics)
	}
}

// dashboardQueries lists the queries of the dashboard, each with the title of its panel.
func dashboardQueries(t *testing.T) (queries []query) {
	t.Helper()
	text, err := os.ReadFile("../../../../docs/monitoring/dashboard.json")
	require.NoError(t, err)
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr, LegendFormat string }
		}
	}
	require.NoError(t, json.Unmarshal(text, &dashboard))
	require.Greater(t, len(dashboard.Panels), 15)
	for _, panel := range dashboard.Panels {
		require.NotEmpty(t, panel.Targets, panel.Title)
		for _, target := range panel.Targets {
			queries = append(queries, query{panel.Title, target.Expr, target.LegendFormat})
		}
	}
	return queries
}

// In Prometheus, each alert fires when it should, and each query of the dashboard has data.
func TestPrometheus_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		dbtest.Missing(t, "there is no Prometheus: make tools installs it")
	}
	for _, args := range [][]string{{"check", "config", "../../../../docs/monitoring/prometheus.yml"}, {"test", "rules", "testdata/alerts.yml"}} {
		out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}

	broker := brokerWithAll(t, "--archive", t.TempDir())
	broker.Leat("publish", "q", "1")
	receipt := clitest.Value[api.PollResult](broker, "poll", "q").Deliveries[0].Receipt
	broker.Leat("nack", "q", receipt, "--delay", "0s")
	broker.Exits(4, "", "channel", "show", "nowhere")
	prometheus := scrape(t, strings.TrimPrefix(broker.URL, "http://"))
	for _, q := range dashboardQueries(t) {
		expression := strings.ReplaceAll(q.expression, "$__rate_interval", "1m")
		require.Eventually(t, func() bool { return len(ask(t, prometheus, expression)) > 0 }, clitest.Timeout, 100*time.Millisecond, q.name)
	}
}

// scrape runs a Prometheus for a broker, and returns its URL.
func scrape(t *testing.T, target string) string {
	t.Helper()
	config := filepath.Join(t.TempDir(), "prometheus.yml")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil,
		`{global: {scrape_interval: 1s}, scrape_configs: [{job_name: leat, static_configs: [{targets: ["%s"]}]}]}`, target), 0o600))
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file", config, "--storage.tsdb.path", t.TempDir(), "--web.listen-address", "127.0.0.1:0")
	log, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the process is killed when the test's context ends
	address, ready := "", false
	for lines := bufio.NewScanner(log); lines.Scan(); { // wait for the "Listening on" and "Server is ready" lines, in either order
		if _, after, found := strings.Cut(lines.Text(), `msg="Listening on" address=`); found {
			address = after
		}
		if ready = ready || strings.Contains(lines.Text(), "Server is ready"); ready && address != "" {
			go func() { _, _ = io.Copy(io.Discard, log) }()
			return "http://" + address
		}
	}
	t.Fatal("Prometheus has ended")
	return ""
}

// ask returns the values of an expression in Prometheus.
func ask(t *testing.T, prometheus, expression string) []any {
	t.Helper()
	response, err := http.Get(prometheus + "/api/v1/query?query=" + url.QueryEscape(expression))
	require.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	var reply struct {
		Error string
		Data  struct{ Result []any }
	}
	require.NoError(t, json.NewDecoder(response.Body).Decode(&reply))
	require.Empty(t, reply.Error, expression)
	return reply.Data.Result
}
