package commands

import (
	"go.opentelemetry.io/otel/trace"

	"leat/commands/internal/telemetry"
)

// Traces makes OpenTelemetry spans of publishes, deliveries and settlements.
//
// Fields:
//
//	// Propagator reads and writes the trace context in headers. Default: W3C Trace Context. Set it before the first span.
//	Propagator propagation.TextMapPropagator
//
// Methods:
//
//	// Receive makes a span for messages that a consumer got. began is when it asked for them.
//	Receive(ctx context.Context, channel string, began time.Time, messages []Received)
//
//	// Settle records a span for a settlement that started at began. operation is ack, nack, release or commit.
//	Settle(ctx context.Context, operation, channel string, began time.Time, receipts []eventstore.Receipt, err error)
type Traces = telemetry.Traces

// Received is a delivered message, as Traces needs it.
//
// Fields:
//
//	Receipt           eventstore.Receipt // zero for messages of streams
//	MessageID, Origin eventstore.MessageID
//	Headers           json.RawMessage
type Received = telemetry.Received

// NewTraces makes a Traces.
func NewTraces(tracer trace.Tracer) *Traces { return telemetry.NewTraces(tracer) }
