package server

import (
	"context"
	"net"
	"net/http/httptrace"
	"sync/atomic"

	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace"
)

// The OTLP exporters use HTTP/2 if a collector offers it, and then keep using a connection that has gone silent. Pings would
// need an HTTP client of our own, with which the exporters ignore the variables for certificates and timeouts.

// httpSpanExporter closes a silent connection.
type httpSpanExporter struct{ trace.SpanExporter }

// ExportSpans implements trace.SpanExporter.
func (e httpSpanExporter) ExportSpans(ctx context.Context, spans []trace.ReadOnlySpan) error {
	return closeIfUnanswered(ctx, func(ctx context.Context) error { return e.SpanExporter.ExportSpans(ctx, spans) })
}

// httpMetricExporter closes a silent connection.
type httpMetricExporter struct{ metric.Exporter }

// Export implements metric.Exporter.
func (e httpMetricExporter) Export(ctx context.Context, metrics *metricdata.ResourceMetrics) error {
	return closeIfUnanswered(ctx, func(ctx context.Context) error { return e.Exporter.Export(ctx, metrics) })
}

// closeIfUnanswered runs an export, and closes its connection if its last request got no response, as HTTP/1 does by itself.
func closeIfUnanswered(ctx context.Context, export func(context.Context) error) error {
	var unanswered atomic.Pointer[net.Conn]
	err := export(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn:              func(got httptrace.GotConnInfo) { unanswered.Store(&got.Conn) },
		GotFirstResponseByte: func() { unanswered.Store(nil) },
	}))
	if conn := unanswered.Load(); conn != nil {
		_ = (*conn).Close() // it may be closed already
	}
	return err
}
