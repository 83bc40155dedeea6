package commands

import (
	"go.opentelemetry.io/otel/trace"

	"leat/commands/internal/telemetry"
)

// NewTraces makes a Traces.
func NewTraces(tracer trace.Tracer) *Traces { return telemetry.NewTraces(tracer) }
