package handled

import (
	"context"

	"leat/api"
	"leat/eventstore/domain"
)

// StreamBatch is the batch of a subscription's running handler. A handler that calls the application several times, for
// each message or each attempt, asks it before each call whether to go on.
type StreamBatch interface {
	// Withdrawn returns a channel that is closed once the messages are no longer this reader's, as after a reset of the point.
	// No further attempt may begin then. The handler can return nil, because nothing commits these messages.
	Withdrawn() <-chan struct{}
	// Paused returns a channel that is closed once the point is paused.
	Paused() <-chan struct{}
	// AwaitTurn waits while the point is paused, and reports whether the message at this offset may be handled. If not, the
	// handler has to return the error, which is nil for a withdrawn batch. It must have finished the batch's earlier messages,
	// because a pause commits them. So does the end of the subscription, after which no message gets a turn.
	AwaitTurn(offset domain.Offset) (bool, error)
	// Erased returns the present form of the message at this offset if it is erased, which may have happened since the handler got it.
	Erased(offset domain.Offset) (api.StreamMessage, bool)
}

type streamBatchKey struct{}

// WithStreamBatch returns the context for the handler of a batch.
func WithStreamBatch(ctx context.Context, batch StreamBatch) context.Context {
	return context.WithValue(ctx, streamBatchKey{}, batch)
}

// StreamBatchIn returns the batch of the handler that got ctx, or nil outside a subscription.
func StreamBatchIn(ctx context.Context) StreamBatch {
	batch, _ := ctx.Value(streamBatchKey{}).(StreamBatch)
	return batch
}
