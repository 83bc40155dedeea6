package storage

import (
	"context"
	"time"
)

// StallTimeout is how long a read from a bucket has to go without progress to count as stalled.
const StallTimeout = 5 * time.Second

// StallHandler runs in a goroutine of its own when a read has stalled. ended is closed when the read gets data or fails.
type StallHandler func(ended <-chan struct{})

type stallHandlerKey struct{}

// OnStall returns a context under which a bucket reports stalled reads. They go on unless the handler cancels the context.
func OnStall(ctx context.Context, handle StallHandler) context.Context {
	return context.WithValue(ctx, stallHandlerKey{}, handle)
}

// watchForStall times one wait for the bucket, which lasts until stop is called.
func (b *s3Store) watchForStall() (stop func()) {
	handle, ok := b.ctx.Value(stallHandlerKey{}).(StallHandler)
	if !ok {
		return func() {}
	}
	ended := make(chan struct{})
	timer := time.AfterFunc(StallTimeout, func() { handle(ended) })
	return func() {
		timer.Stop()
		close(ended)
	}
}
