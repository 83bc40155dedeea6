package system

import (
	"bytes"
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	collected "go.opentelemetry.io/proto/otlp/collector/metrics/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"leat/migrations/dbtest"
)

// collector keeps what brokers export, by path.
type collector struct {
	refuses atomic.Bool
	mu      sync.Mutex
	sent    map[string][][]byte
}

// collect starts a collector, to which brokers that start later export.
func collect(t *testing.T) *collector {
	t.Helper()
	c := &collector{sent: map[string][][]byte{}}
	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", server.URL)
	return c
}

func (c *collector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if c.refuses.Load() {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	body, _ := io.ReadAll(r.Body) // a truncated body fails the assertions later
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent[r.URL.Path] = append(c.sent[r.URL.Path], body)
}

func (c *collector) got(path string) [][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sent[path]
}

// With OTEL_EXPORTER_OTLP_ENDPOINT, the broker exports spans. They belong to the trace of the request.
func TestTracesAreExported(t *testing.T) {
	collector := collect(t)
	t.Setenv("OTEL_METRICS_EXPORTER", "none")
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "history", "--kind", "stream")
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, broker.URL+"/v1/channels/history/messages",
		strings.NewReader(`{"messages":[{"payload":1}]}`))
	require.NoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	broker.Leat("tail", "history", "--from", "earliest", "--count", "1")
	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))

	sent := bytes.Join(collector.got("/v1/traces"), nil)
	require.Contains(t, string(sent), "publish history")
	require.Contains(t, string(sent), "receive history")
	trace, err := hex.DecodeString("0af7651916cd43dd8448eb211c80319c")
	require.NoError(t, err)
	require.Equal(t, 2, bytes.Count(sent, trace), "of the publish, and of the link to it")
	require.Empty(t, collector.got("/v1/metrics"))
}

// The broker exports the same metrics as GET /metrics has. It logs when the export begins to fail, and when it works
// again.
func TestMetricsAreExported(t *testing.T) {
	collector := collect(t)
	collector.refuses.Store(true)
	t.Setenv("OTEL_TRACES_EXPORTER", "none")
	t.Setenv("OTEL_METRIC_EXPORT_INTERVAL", "100")
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	require.Eventually(t, func() bool { return strings.Contains(broker.Log(), `"task":"OTLP metrics","error"`) }, timeout, 20*time.Millisecond)
	collector.refuses.Store(false)
	require.Eventually(t, func() bool { return strings.Contains(broker.Log(), `works again","task":"OTLP metrics"`) }, timeout, 20*time.Millisecond)
	broker.Leat("channel", "declare", "q")
	broker.Leat("publish", "q", "1")
	scraped := string(broker.Get("/metrics"))
	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))
	require.Empty(t, collector.got("/v1/traces"))
	require.Equal(t, 1, strings.Count(broker.Log(), `"task":"OTLP metrics","error"`))

	all := collector.got("/v1/metrics")
	var last collected.ExportMetricsServiceRequest
	require.NoError(t, proto.Unmarshal(all[len(all)-1], &last))
	require.Contains(t, last.ResourceMetrics[0].Resource.String(), `"leat"`)
	require.Contains(t, last.ResourceMetrics[0].Resource.String(), strings.TrimPrefix(broker.URL, "http://127.0.0.1"))
	exported := map[string]*metrics.Metric{}
	for _, metric := range last.ResourceMetrics[0].ScopeMetrics[0].Metrics {
		exported[metric.Name] = metric
	}
	for line := range strings.Lines(scraped) {
		if about, found := strings.CutPrefix(line, "# HELP "); found {
			name, help, _ := strings.Cut(strings.TrimSpace(about), " ")
			require.Contains(t, exported, name)
			require.Equal(t, help, exported[name].Description)
		}
	}
	require.Equal(t, 1, int(exported["leat_messages_received_total"].GetSum().DataPoints[0].GetAsDouble()))
}

// The export at shutdown does not take the broker's closed connections for an outage of the database.
func TestLastExportReportsNoOutage(t *testing.T) {
	collector := collect(t)
	t.Setenv("OTEL_TRACES_EXPORTER", "none")
	t.Setenv("OTEL_METRIC_EXPORT_INTERVAL", "3600000")
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))

	sent := string(bytes.Join(collector.got("/v1/metrics"), nil))
	require.Contains(t, sent, "go_goroutines")
	require.NotContains(t, sent, "leat_database_up", "it was never read")
}

// The address for metrics serves only metrics, and needs no token.
func TestMetricsListen(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database, "--metrics-listen", "127.0.0.1:0")
	broker.Leat("user", "create", "ann", "--role", "admin", "--token")
	metrics := "http://" + broker.AwaitLine("metrics are served without credentials")["address"].(string)
	for _, c := range []struct {
		method, url string
		want        int
	}{
		{http.MethodGet, metrics + "/metrics", http.StatusOK},
		{http.MethodPost, metrics + "/metrics", http.StatusMethodNotAllowed},
		{http.MethodGet, metrics + "/v1/channels", http.StatusNotFound},
		{http.MethodGet, broker.URL + "/metrics", http.StatusUnauthorized},
	} {
		request, err := http.NewRequestWithContext(t.Context(), c.method, c.url, http.NoBody)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, c.want, response.StatusCode, "%s %s", c.method, c.url)
	}
	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))
}
