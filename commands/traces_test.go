package commands_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/contrib/propagators/autoprop"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// setupTraced runs a broker whose spans the recorder gets.
func setupTraced(t *testing.T) (broker, *tracetest.SpanRecorder) {
	t.Helper()
	spans := tracetest.NewSpanRecorder()
	provider := trace.NewTracerProvider(trace.WithSpanProcessor(spans))
	return serve(t, dbtest.Borrow(t), commands.Config{Traces: commands.NewTraces(provider.Tracer("test"))}), spans
}

// All spans about a message link to the span of its publisher: after a link, a dead letter and a recovery,
// too.
func TestTraces(t *testing.T) {
	t.Parallel()
	b, recorder := setupTraced(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Fanout})
	require.NoError(t, err)
	_, _, err = b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "x", Target: "q"})
	require.NoError(t, err)

	b.publish("x", commands.Message{Payload: []byte("1"), Headers: json.RawMessage(`{"a":1}`)})
	dies := b.receive("q", 1)
	require.InDelta(t, 1, headers(t, dies[0].Headers)["a"], 0)
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", dies...), Action: commands.DeadLetterAction})
	require.NoError(t, err)
	b.recover(byID(dies[0].MessageID))
	b.ack("q", b.receive("q", 1)...)
	_, err = b.Ack(ctx, settle("none", dies...))
	require.Error(t, err)

	spans := recorder.Ended()
	names := make([]string, len(spans))
	for i, span := range spans {
		names[i] = span.Name()
		if i == 0 {
			continue
		}
		require.Len(t, span.Links(), 1, span.Name())
		require.Equal(t, spans[0].SpanContext().SpanID(), span.Links()[0].SpanContext.SpanID(), span.Name())
		require.Equal(t, spans[0].SpanContext().TraceID(), span.Links()[0].SpanContext.TraceID(), span.Name())
	}
	require.Equal(t, "publish x, receive q, nack q, receive q, ack q", strings.Join(names, ", "))
}

// A message keeps the traceparent header that its publisher set. A retry with a different traceparent is still
// recognized as a duplicate of the first message.
func TestTracesOfPublishers(t *testing.T) {
	t.Parallel()
	b, recorder := setupTraced(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	message := func(span string) commands.Message {
		return commands.Message{DedupID: "d", Headers: json.RawMessage(`{"traceparent":"00-0af7651916cd43dd8448eb211c80319c-` + span + `-01"}`)}
	}
	first := b.publish("q", message("b7ad6b7169203331"))
	require.Equal(t, first, b.publish("q", message("00f067aa0ba902b7")))
	got := b.receive("q", 1)
	require.Equal(t, "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", headers(t, got[0].Headers)["traceparent"])
	for _, span := range recorder.Ended() {
		require.Equal(t, "0af7651916cd43dd8448eb211c80319c", span.Links()[0].SpanContext.TraceID().String())
	}
}

// A repeated publish that differs only in its tracing headers counts as a duplicate, not a dedup conflict, whether the
// broker or the publisher added those headers.
func TestDeduplicationIgnoresTraceHeaders(t *testing.T) {
	t.Parallel()
	var err error
	traces := commands.NewTraces(trace.NewTracerProvider().Tracer("test"))
	traces.Propagator, err = autoprop.TextMapPropagator("tracecontext", "b3", "b3multi", "jaeger", "xray", "ottrace")
	require.NoError(t, err)
	b := serve(t, dbtest.Borrow(t), commands.Config{Traces: traces})
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	message := func(name, value string) commands.Message {
		return commands.Message{DedupID: name, Headers: json.RawMessage(`{"n":1,"` + name + `":"` + value + `"}`)}
	}
	for _, name := range []string{"Baggage", "X-B3-ParentSpanId", "uberctx-user", "ot-baggage-user", "x-datadog-parent-id", "sentry-trace", "sw8", "X-INSTANA-S"} {
		require.Equal(t, b.publish("q", message(name, "1")), b.publish("q", message(name, "2")), name)
	}
	require.Contains(t, headers(t, b.receive("q", 1)[0].Headers), "X-Amzn-Trace-Id")
	for _, name := range []string{"b30", "my-baggage", "trace"} {
		b.publish("q", message(name, "1"))
		_, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{message(name, "2")}})
		require.Equal(t, domain.DedupConflict, refusal(t, err).Code, name)
	}
}
