package client

import (
	"time"

	"leat/eventstore/supervise"
)

// firstWait and maxWait bound the pause before another attempt.
const (
	firstWait = 50 * time.Millisecond
	maxWait   = 10 * time.Second
)

// backoff computes pauses that get longer. They are random, so that clients which lost
// their connections together do not all connect together again.
type backoff struct {
	last time.Duration
}

// next returns a random time between half of the present pause and all of it. The pause
// doubles each time.
func (b *backoff) next() time.Duration {
	b.last = supervise.Backoff{Min: firstWait, Max: maxWait}.Next(b.last)
	return supervise.Jitter(b.last)
}

func (b *backoff) reset() { b.last = 0 }
