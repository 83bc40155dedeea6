package server

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/go-logr/logr/funcr"
	"go.opentelemetry.io/contrib/propagators/autoprop"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetricgrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/exporters/stdout/stdoutmetric"
	"go.opentelemetry.io/otel/exporters/stdout/stdouttrace"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// otelEnv reads the standard variables that OpenTelemetry's Go SDK leaves to the program. As the specification
// demands, an unknown value is logged and ignored.
type otelEnv struct{ logger *slog.Logger }

// values returns the distinct known items of a comma-separated variable, in lower case.
func (e otelEnv) values(name string, known ...string) (list []string) {
	for item := range strings.SplitSeq(strings.ToLower(os.Getenv(name)), ",") {
		switch item = strings.TrimSpace(item); {
		case item == "" || slices.Contains(list, item):
		case slices.Contains(known, item):
			list = append(list, item)
		default:
			e.logger.Warn("an OpenTelemetry setting is not supported, and is ignored", "variable", name, "value", item, "supported", known)
		}
	}
	return list
}

func (e otelEnv) value(name string, known ...string) string {
	return cmp.Or(e.values(name, known...)...)
}

// exporters returns the exporters of a signal, TRACES or METRICS. The default is otlp only if an endpoint is set.
func (e otelEnv) exporters(signal string, more ...string) []string {
	list := e.values("OTEL_"+signal+"_EXPORTER", append(more, "otlp", "console", "none")...)
	switch {
	case slices.Contains(list, "none"):
		return nil
	case list == nil && hasOTLPEndpoint(signal):
		return []string{"otlp"}
	default:
		return slices.DeleteFunc(list, func(name string) bool { return name == "prometheus" }) // "prometheus" needs no exporter, because /metrics is always served
	}
}

func hasOTLPEndpoint(signal string) bool {
	return strings.TrimSpace(os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT")+os.Getenv("OTEL_EXPORTER_OTLP_"+signal+"_ENDPOINT")) != ""
}

func (e otelEnv) usesGRPC(signal string, more ...string) bool {
	more = append(more, "grpc", "http/protobuf")
	return cmp.Or(e.value("OTEL_EXPORTER_OTLP_"+signal+"_PROTOCOL", more...), e.value("OTEL_EXPORTER_OTLP_PROTOCOL", more...)) == "grpc"
}

// insecureIfDefault turns TLS off for the default endpoint, which the specification gives as http://localhost.
func insecureIfDefault[Option any](signal string, insecure Option) []Option {
	if hasOTLPEndpoint(signal) {
		return nil
	}
	return []Option{insecure}
}

// grpcKeepAlive makes an exporter leave a collector whose host has vanished, because gRPC turns Go's keep-alives off. On Linux,
// Timeout also limits how long data may stay unacknowledged. By default, servers refuse more frequent pings.
var grpcKeepAlive = grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 5 * time.Minute, Timeout: 30 * time.Second})

func (e otelEnv) spanExporter(ctx context.Context, name string) (trace.SpanExporter, error) {
	switch {
	case name == "console":
		return stdouttrace.New()
	case e.usesGRPC("TRACES", "http/json"):
		options := insecureIfDefault("TRACES", otlptracegrpc.WithInsecure())
		return otlptracegrpc.New(ctx, append(options, otlptracegrpc.WithDialOption(grpcKeepAlive))...)
	default:
		exporter, err := otlptracehttp.New(ctx, insecureIfDefault("TRACES", otlptracehttp.WithInsecure())...)
		if err != nil {
			return nil, err
		}
		return httpSpanExporter{exporter}, nil
	}
}

func (e otelEnv) metricExporter(ctx context.Context, name string) (metric.Exporter, error) {
	switch {
	case name == "console":
		return stdoutmetric.New()
	case e.usesGRPC("METRICS"):
		options := insecureIfDefault("METRICS", otlpmetricgrpc.WithInsecure())
		return otlpmetricgrpc.New(ctx, append(options, otlpmetricgrpc.WithDialOption(grpcKeepAlive))...)
	default:
		exporter, err := otlpmetrichttp.New(ctx, insecureIfDefault("METRICS", otlpmetrichttp.WithInsecure())...)
		if err != nil {
			return nil, err
		}
		return httpMetricExporter{exporter}, nil
	}
}

// propagator returns the trace context propagator. It leaves out baggage, which the broker does not use and would store
// with every message.
func (e otelEnv) propagator() (propagation.TextMapPropagator, error) {
	names := e.values("OTEL_PROPAGATORS", "tracecontext", "baggage", "b3", "b3multi", "jaeger", "xray", "ottrace", "none")
	if names == nil {
		return propagation.TraceContext{}, nil
	}
	if names = slices.DeleteFunc(names, func(name string) bool { return name == "baggage" }); len(names) == 0 {
		names = []string{"none"}
	}
	return autoprop.TextMapPropagator(names...)
}

// setUpDiagnostics warns of settings that the broker cannot follow. With OTEL_LOG_LEVEL, it also takes over the SDK's logger,
// which is global.
func (e otelEnv) setUpDiagnostics() {
	e.values("OTEL_LOGS_EXPORTER", "none", "console")
	e.values("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "cumulative")
	e.values("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", "explicit_bucket_histogram")
	e.values("OTEL_CONFIG_FILE")
	if level := e.value("OTEL_LOG_LEVEL", "error", "warn", "info", "debug"); level != "" {
		verbosity := map[string]int{"warn": 1, "info": 4, "debug": 8}[level] // verbosity levels of the OpenTelemetry SDK's logger
		otel.SetLogger(funcr.New(func(_, text string) { e.logger.Info("OpenTelemetry SDK", "detail", text) }, funcr.Options{Verbosity: verbosity}))
	}
}
