package client

import (
	"time"

	"leat/eventstore/supervise"
)

// firstWait and maxWait are the initial and the maximum retry backoff.
const (
	firstWait = 50 * time.Millisecond
	maxWait   = 10 * time.Second
)

// backoff computes exponential backoff with jitter, so that clients that were disconnected together do not all
// reconnect together.
type backoff struct {
	last time.Duration
}

// next returns a random delay between half of the current backoff and all of it. The backoff doubles each time.
func (b *backoff) next() time.Duration {
	b.last = supervise.Backoff{Min: firstWait, Max: maxWait}.Next(b.last)
	return supervise.Jitter(b.last)
}

func (b *backoff) reset() { b.last = 0 }
