package deliver

import (
	"math"
	"time"
)

// Limits of the round-robin quantum: how many messages one waiter gets before the next is served.
const (
	flowTime = 100 * time.Millisecond
	maxGrain = 16
)

// flow tracks a queue's recent delivery rate, to size the round-robin quantum. A claim normally splits its messages
// evenly among the waiters, but a delivery costs several times as much as a message in it. So under load, waiters take
// turns and get several messages at once. The quantum is at most the recent average per waiter, so shares even out
// within that same period.
type flow struct {
	sum float64 // recently delivered messages, as a decaying sum
	at  time.Time
}

// add notes messages that were delivered.
func (f *flow) add(now time.Time, messages int) {
	f.sum = f.now(now) + float64(messages)
	f.at = now
}

func (f *flow) now(now time.Time) float64 {
	return f.sum * math.Exp(-now.Sub(f.at).Seconds()/flowTime.Seconds())
}

// grain returns the round-robin quantum: the minimum number of messages per waiter, while messages last.
func (f *flow) grain(now time.Time, waiters int) int {
	return max(1, min(maxGrain, int(f.now(now))/max(1, waiters)))
}
