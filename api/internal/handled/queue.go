package handled

import "context"

type queuePauseKey struct{}

// WithQueuePause returns the context for the handler of a queue's messages. paused is closed at the queue's next pause.
func WithQueuePause(ctx context.Context, paused <-chan struct{}) context.Context {
	return context.WithValue(ctx, queuePauseKey{}, paused)
}

// QueuePaused returns a channel that is closed once the queue of the handler that got ctx is paused. A handler that is still
// waiting to pass its message on to the application should then release it.
func QueuePaused(ctx context.Context) <-chan struct{} {
	paused, _ := ctx.Value(queuePauseKey{}).(<-chan struct{})
	return paused
}
