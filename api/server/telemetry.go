package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	bridge "go.opentelemetry.io/contrib/bridges/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/sdk/trace"

	"leat/commands"
	"leat/eventstore/supervise"
)

// telemetryTimeout is the timeout for exporting the last spans and metrics at shutdown.
const telemetryTimeout = 3 * time.Second

// telemetry has the metrics and traces of the broker. The standard variables OTEL_… say whether it also exports them.
type telemetry struct {
	metrics       *prometheus.Registry
	traces        *commands.Traces // nil if traces are not exported
	shutdownFuncs []func(context.Context) error
}

func newTelemetry(ctx context.Context, config Config) (*telemetry, error) {
	t := &telemetry{metrics: prometheus.NewRegistry()}
	env := otelEnv{config.Logger}
	if env.value("OTEL_SDK_DISABLED", "true", "false") == "true" {
		return t, nil
	}
	env.setUpDiagnostics()
	traces, metrics := env.exporters("TRACES"), env.exporters("METRICS", "prometheus")
	if len(traces)+len(metrics) == 0 {
		return t, nil
	}
	about, err := resource.New(ctx, resource.WithAttributes(
		attribute.String("service.name", "leat"), attribute.String("service.version", config.Version),
		attribute.String("service.instance.id", instanceName(config.Listener.Addr())),
	), resource.WithTelemetrySDK(), resource.WithFromEnv())
	if errors.Is(err, resource.ErrPartialResource) {
		config.Logger.Warn("a part of OTEL_RESOURCE_ATTRIBUTES is ignored", "error", err)
	} else if err != nil {
		return nil, fmt.Errorf("describe this broker for OpenTelemetry: %w", err)
	}
	if err := t.exportTraces(ctx, env, about, traces); err != nil {
		return nil, fmt.Errorf("export traces: %w", err)
	}
	for _, name := range metrics {
		exporter, err := env.metricExporter(ctx, name)
		if err != nil {
			return nil, fmt.Errorf("export metrics: %w", err)
		}
		reader := metric.NewPeriodicReader(&loggingMetricExporter{exporter, exportFailureLogger{task: supervise.Task{Name: "OTLP metrics", Logger: config.Logger}}},
			metric.WithProducer(bridge.NewMetricProducer(bridge.WithGatherer(t.metrics))))
		t.shutdownFuncs = append(t.shutdownFuncs, metric.NewMeterProvider(metric.WithResource(about), metric.WithReader(reader)).Shutdown)
	}
	return t, nil
}

func (t *telemetry) exportTraces(ctx context.Context, env otelEnv, about *resource.Resource, exporters []string) (err error) {
	if len(exporters) == 0 {
		return nil
	}
	options := []trace.TracerProviderOption{trace.WithResource(about)}
	for _, name := range exporters {
		exporter, err := env.spanExporter(ctx, name)
		if err != nil {
			return err
		}
		options = append(options, trace.WithBatcher(&loggingSpanExporter{exporter, exportFailureLogger{task: supervise.Task{Name: "OTLP traces", Logger: env.logger}}}))
	}
	provider := trace.NewTracerProvider(options...)
	t.shutdownFuncs = append(t.shutdownFuncs, provider.Shutdown)
	t.traces = commands.NewTraces(provider.Tracer("leat"))
	t.traces.Propagator, err = env.propagator()
	return err
}

// instanceName names the broker as Prometheus does when it scrapes: by its host and port.
func instanceName(address net.Addr) string {
	host, _ := os.Hostname() // on error, only the port is used
	if tcp, ok := address.(*net.TCPAddr); ok {
		return net.JoinHostPort(host, strconv.Itoa(tcp.Port))
	}
	return host + ":" + address.String()
}

// stop exports the last spans and metrics.
func (t *telemetry) stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, telemetryTimeout)
	defer cancel()
	for _, stop := range t.shutdownFuncs {
		_ = stop(ctx) // exportFailureLogger has logged the error
	}
}

// exportFailureLogger logs when the export of a signal begins to fail, and when it works again.
type exportFailureLogger struct {
	mu   sync.Mutex
	task supervise.Task
}

// recordResult records the outcome of an export for logging. It always returns nil, because OpenTelemetry would write an error
// to stderr.
func (l *exportFailureLogger) recordResult(err error) error {
	if errors.Is(err, context.Canceled) {
		return nil // shutting down; a final export follows
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.task.Report(err)
	return nil
}

type loggingSpanExporter struct {
	trace.SpanExporter
	exportFailureLogger
}

// ExportSpans exports spans.
func (e *loggingSpanExporter) ExportSpans(ctx context.Context, spans []trace.ReadOnlySpan) error {
	return e.recordResult(e.SpanExporter.ExportSpans(ctx, spans))
}

type loggingMetricExporter struct {
	metric.Exporter
	exportFailureLogger
}

// Export exports metrics.
func (e *loggingMetricExporter) Export(ctx context.Context, metrics *metricdata.ResourceMetrics) error {
	return e.recordResult(e.Exporter.Export(ctx, metrics))
}
