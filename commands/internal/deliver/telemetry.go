package deliver

import (
	"context"
	"time"

	"leat/commands/internal/telemetry"
)

// countDeliveries counts messages that a consumer gets.
func countDeliveries(m *telemetry.Metrics, deliveries []Delivery) {
	again := 0
	for i := range deliveries {
		if deliveries[i].Attempt > 1 {
			again++
		}
	}
	m.Delivered.Add(float64(len(deliveries)))
	m.Redelivered.Add(float64(again))
}

func traceDeliveries(ctx context.Context, t *telemetry.Traces, channel string, began time.Time, deliveries []Delivery) {
	if t == nil {
		return
	}
	messages := make([]telemetry.Received, len(deliveries))
	for i, d := range deliveries {
		messages[i] = telemetry.Received{Receipt: d.Receipt, MessageID: d.MessageID, Origin: d.OriginMessageID, Headers: d.Headers}
	}
	t.Receive(ctx, channel, began, messages)
}
