package handled

import "context"

type withdrawalKey struct{}

// WithWithdrawal returns a context for which Withdrawn returns the given channel.
func WithWithdrawal(ctx context.Context, withdrawn <-chan struct{}) context.Context {
	return context.WithValue(ctx, withdrawalKey{}, withdrawn)
}

// Withdrawn returns a channel that is closed once the messages of a stream's handler are no longer its reader's, as after a
// reset of the point. No further attempt may begin then. The handler can return nil, because nothing commits these messages.
func Withdrawn(ctx context.Context) <-chan struct{} {
	withdrawn, _ := ctx.Value(withdrawalKey{}).(<-chan struct{})
	return withdrawn
}
