package commands

import (
	"go.opentelemetry.io/otel/trace"

	"leat/commands/internal/telemetry"
)

// Traces makes OpenTelemetry spans of publishes, deliveries and settlements.
type Traces = telemetry.Traces

// Received is a delivered message, as Traces needs it.
type Received = telemetry.Received

// NewTraces makes a Traces.
func NewTraces(tracer trace.Tracer) *Traces { return telemetry.NewTraces(tracer) }
