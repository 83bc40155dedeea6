package telemetry

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"leat/eventstore/domain"
)

// Traces makes spans for publishes, deliveries and settlements, by OpenTelemetry's conventions for
// messaging. The header traceparent of a message names the span of its publisher. Copies, dead letters
// and recovered messages keep their headers. So all spans about them have a link to that span. A nil
// *Traces makes no spans.
type Traces struct {
	// Propagator reads and writes the trace context in headers. Default: W3C Trace Context. Set it before the first span.
	Propagator propagation.TextMapPropagator

	tracer trace.Tracer

	mu                  sync.Mutex
	publishSpans        map[domain.Receipt]trace.SpanContext // publish span of each message in flight
	receiptsOldestFirst []domain.Receipt                     // keys of publishSpans, oldest first
}

// NewTraces makes a Traces.
func NewTraces(tracer trace.Tracer) *Traces {
	return &Traces{Propagator: propagation.TraceContext{}, tracer: tracer, publishSpans: map[domain.Receipt]trace.SpanContext{}}
}

// maxTrackedReceipts is how many messages in flight have their publisher remembered, so that a settlement
// can link to it.
const maxTrackedReceipts = 50_000

// Received is a message that a consumer gets.
type Received struct {
	Receipt           domain.Receipt // zero for messages of streams
	MessageID, Origin domain.MessageID
	Headers           json.RawMessage
}

// StartPublish begins the span of a publish of messages with these headers. Those without a traceparent get that of the span.
func StartPublish(ctx context.Context, t *Traces, channel string, headers []*json.RawMessage) (context.Context, func(error)) {
	var (
		links    []trace.Link
		untraced []*json.RawMessage
	)
	for _, h := range headers {
		if publisher := t.extractSpanContext(*h); publisher.IsValid() {
			links = append(links, trace.Link{SpanContext: publisher})
		} else {
			untraced = append(untraced, h)
		}
	}
	ctx, span := t.startSpan(ctx, "publish", "send", trace.SpanKindProducer, channel, time.Now(), links, len(headers))
	for _, h := range untraced {
		*h = t.injectSpanContext(ctx, *h)
	}
	return ctx, func(err error) { endSpan(span, err) }
}

// Receive makes a span for messages that a consumer got. began is when it asked for them.
func (t *Traces) Receive(ctx context.Context, channel string, began time.Time, messages []Received) {
	if t == nil || len(messages) == 0 {
		return
	}
	links := make([]trace.Link, 0, len(messages))
	for _, m := range messages {
		publisher := t.extractSpanContext(m.Headers)
		if !publisher.IsValid() {
			continue
		}
		links = append(links, trace.Link{SpanContext: publisher, Attributes: []attribute.KeyValue{
			attribute.String("messaging.message.id", m.MessageID.String()),
			attribute.String("leat.origin_message.id", m.Origin.String()),
		}})
		if m.Receipt.Delivery != 0 {
			t.trackPublishSpan(m.Receipt, publisher)
		}
	}
	_, span := t.startSpan(ctx, "receive", "receive", trace.SpanKindClient, channel, began, links, len(messages))
	span.End()
}

// Settle records a span for a settlement that started at began. operation is ack, nack, release or commit.
func (t *Traces) Settle(ctx context.Context, operation, channel string, began time.Time, receipts []domain.Receipt, err error) {
	if t == nil {
		return
	}
	_, span := t.startSpan(ctx, operation, "settle", trace.SpanKindClient, channel, began, t.takePublishSpanLinks(receipts), len(receipts))
	endSpan(span, err)
}

func (t *Traces) startSpan(
	ctx context.Context, operation, kind string, of trace.SpanKind, channel string, began time.Time, links []trace.Link, messages int,
) (context.Context, trace.Span) {
	return t.tracer.Start(ctx, operation+" "+channel, trace.WithTimestamp(began), trace.WithSpanKind(of), trace.WithLinks(links...),
		trace.WithAttributes(
			attribute.String("messaging.system", "leat"),
			attribute.String("messaging.destination.name", channel),
			attribute.String("messaging.operation.name", operation),
			attribute.String("messaging.operation.type", kind),
			attribute.Int("messaging.batch.message_count", messages),
		))
}

// endSpan ends a span. For an error, it records only the code.
func endSpan(span trace.Span, err error) {
	if err != nil {
		code := "internal"
		if refused, ok := errors.AsType[*domain.Error](err); ok {
			code = string(refused.Code)
		}
		span.SetStatus(codes.Error, code)
		span.SetAttributes(attribute.String("error.type", code))
	}
	span.End()
}

func (t *Traces) trackPublishSpan(receipt domain.Receipt, publisher trace.SpanContext) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.receiptsOldestFirst) == maxTrackedReceipts {
		for _, old := range t.receiptsOldestFirst[:maxTrackedReceipts/2] {
			delete(t.publishSpans, old)
		}
		t.receiptsOldestFirst = slices.Delete(t.receiptsOldestFirst, 0, maxTrackedReceipts/2)
	}
	t.publishSpans[receipt] = publisher
	t.receiptsOldestFirst = append(t.receiptsOldestFirst, receipt)
}

// takePublishSpanLinks removes the remembered publish spans of settled messages, and returns links to them.
func (t *Traces) takePublishSpanLinks(receipts []domain.Receipt) (links []trace.Link) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, receipt := range receipts {
		if publisher, ok := t.publishSpans[receipt]; ok {
			links = append(links, trace.Link{SpanContext: publisher, Attributes: []attribute.KeyValue{
				attribute.String("messaging.message.id", receipt.Message.String()),
			}})
			delete(t.publishSpans, receipt)
		}
	}
	return links
}

// extractSpanContext returns the span that the headers of a message name.
func (t *Traces) extractSpanContext(headers json.RawMessage) trace.SpanContext {
	if _, w3c := t.Propagator.(propagation.TraceContext); len(headers) == 0 || w3c && !bytes.Contains(headers, []byte("traceparent")) {
		return trace.SpanContext{}
	}
	var carrier map[string]any
	if json.Unmarshal(headers, &carrier) != nil {
		return trace.SpanContext{}
	}
	texts := propagation.HeaderCarrier{}
	for name, value := range carrier {
		if text, ok := value.(string); ok {
			texts.Set(name, text)
		}
	}
	return trace.SpanContextFromContext(t.Propagator.Extract(context.Background(), texts))
}

// injectSpanContext adds the span of ctx to headers, which are a JSON object, or nothing.
func (t *Traces) injectSpanContext(ctx context.Context, headers json.RawMessage) json.RawMessage {
	carrier := propagation.MapCarrier{}
	t.Propagator.Inject(ctx, carrier)
	if len(carrier) == 0 {
		return headers
	}
	var all map[string]json.RawMessage
	if len(headers) > 0 && json.Unmarshal(headers, &all) != nil {
		return headers
	}
	if all == nil {
		all = map[string]json.RawMessage{}
	}
	for name, value := range carrier {
		all[name], _ = json.Marshal(value) // marshaling a string cannot fail
	}
	with, err := json.Marshal(all)
	if err != nil {
		return headers
	}
	return with
}
