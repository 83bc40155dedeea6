package telemetry

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/contrib/propagators/autoprop"
	"go.opentelemetry.io/otel/trace"
)

// Messages carry their publisher's span in the format that OTEL_PROPAGATORS selects.
func TestPropagatorsInMessages(t *testing.T) {
	t.Parallel()
	span := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}})
	for _, name := range []string{"b3", "b3multi", "xray", "none"} {
		propagator, err := autoprop.TextMapPropagator(name)
		require.NoError(t, err)
		traces := Traces{Propagator: propagator}
		headers := traces.injectSpanContext(trace.ContextWithSpanContext(t.Context(), span), []byte(`{"n":1}`))
		require.NotContains(t, string(headers), "traceparent")
		require.Equal(t, name != "none", traces.extractSpanContext(headers).SpanID() == span.SpanID(), name)
	}
}
