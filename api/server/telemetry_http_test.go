package server

import (
	"context"
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
)

// An exporter keeps its HTTP/2 connection, until a request on it has got no response.
func TestExportersLeaveASilentConnection(t *testing.T) {
	var giveUp atomic.Pointer[context.CancelFunc]
	requests := make(chan *http.Request, 10)
	collector := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		requests <- r
		if cancel := giveUp.Swap(nil); cancel != nil {
			(*cancel)()
			<-r.Context().Done()
		}
	}))
	collector.EnableHTTP2 = true
	collector.StartTLS()
	defer collector.Close()
	certificate := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(certificate, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: collector.Certificate().Raw}), 0o600))
	for _, signal := range []string{"TRACES", "METRICS"} {
		t.Setenv("OTEL_EXPORTER_OTLP_"+signal+"_ENDPOINT", collector.URL)
		t.Setenv("OTEL_EXPORTER_OTLP_"+signal+"_CERTIFICATE", certificate)
		t.Setenv("OTEL_EXPORTER_OTLP_"+signal+"_PROTOCOL", "http/protobuf")
	}
	env := otelEnv{slog.New(slog.DiscardHandler)}
	spans, err := env.spanExporter(t.Context(), "otlp")
	require.NoError(t, err)
	metrics, err := env.metricExporter(t.Context(), "otlp")
	require.NoError(t, err)

	for signal, export := range map[string]func(context.Context) error{
		"traces": func(ctx context.Context) error { return spans.ExportSpans(ctx, tracetest.SpanStubs{{}}.Snapshots()) },
		"metrics": func(ctx context.Context) error {
			return metrics.Export(ctx, &metricdata.ResourceMetrics{Resource: resource.Empty()})
		},
	} {
		require.NoError(t, export(t.Context()), signal)
		first := <-requests
		require.Equal(t, 2, first.ProtoMajor, signal)

		ctx, cancel := context.WithCancel(t.Context())
		giveUp.Store(&cancel)
		require.Error(t, export(ctx), signal)
		require.Equal(t, first.RemoteAddr, (<-requests).RemoteAddr, signal)

		// The transport notices the close in the background, so one more export may fail.
		require.Eventually(t, func() bool { return export(t.Context()) == nil }, time.Minute, time.Millisecond, signal)
		require.NotEqual(t, first.RemoteAddr, (<-requests).RemoteAddr, signal)
	}
}
