package client

import (
	"context"
	"maps"
	"regexp"

	"leat/api"
	"leat/api/internal/handled"
)

// The broker ignores these headers when it compares a duplicate. Baggage is left out, because it may have personal data.
var traceHeader = regexp.MustCompile(`(?i)^(traceparent|tracestate|b3|x-b3-.*|uber-trace-id|x-amzn-trace-id|ot-tracer-.*|x-cloud-trace-context)$`)

// WithTracing returns a client that gives each published message the trace context of its caller, unless the message has
// one. inject writes that context into a map, as OpenTelemetry's propagators do into a propagation.MapCarrier.
func (c *Client) WithTracing(inject func(ctx context.Context, headers map[string]string)) *Client {
	traced := *c
	traced.injectTrace = inject
	return &traced
}

// AddTrace adds the trace context of ctx to a message, as a client from WithTracing does when it publishes. Call it for a
// message that you encode yourself, as for Batch.Lines, or that you publish later with another context.
func (c *Client) AddTrace(ctx context.Context, m *api.Message) {
	if c.injectTrace == nil {
		return
	}
	trace := map[string]string{}
	c.injectTrace(ctx, trace)
	maps.DeleteFunc(trace, func(name, _ string) bool { return !traceHeader.MatchString(name) })
	handled.AddHeaders(m, trace, traceHeader.MatchString)
}
