package supervise

import (
	"context"
	"math/rand/v2"
	"time"
)

// Backoff is a policy of pauses that double from Min up to Max. The zero value never pauses. It is too small
// to be worth a dependency of the clients.
type Backoff struct {
	Min, Max time.Duration
}

// Next returns the pause that follows last. Pass zero for the first pause.
func (b Backoff) Next(last time.Duration) time.Duration {
	return min(max(2*last, b.Min), b.Max)
}

// Jitter returns a random duration from d/2 to d, so that peers which failed together do not retry together.
func Jitter(d time.Duration) time.Duration {
	return d - rand.N(max(d/2, 1))
}

// Sleep waits for d, and reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
