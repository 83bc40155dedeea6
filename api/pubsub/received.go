package pubsub

import (
	"context"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// Received is a message as Leat has delivered it.
type Received struct {
	Topic      string
	RoutingKey string
	api.Content
	Log             domain.LogID // to which the IDs belong; "" if the broker is older than 1.5.0
	MessageID       domain.MessageID
	OriginMessageID domain.MessageID
	CausedBy        []domain.MessageID
	PublishedAt     time.Time

	// Attempt and Priority are set for messages of queues. The first attempt is 1.
	Attempt  int
	Priority int
	// Position is the position in a stream, or nil for a message of a queue.
	Position *api.StreamPosition
}

type receivedKey struct{}

// FromContext returns the Leat message for the context of a Watermill message.
func FromContext(ctx context.Context) (Received, bool) {
	received, ok := ctx.Value(receivedKey{}).(Received)
	return received, ok
}
