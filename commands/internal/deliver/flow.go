package deliver

import (
	"math"
	"time"
)

// Bounds of the messages that a waiter may get before the next waiter gets any.
const (
	flowTime = 100 * time.Millisecond
	maxGrain = 16
)

// flow knows how many messages a queue delivered lately. A claim divides the messages that
// it finds evenly among the waiters. But a delivery costs several times as much as a
// message in it. So under load, waiters take turns and get several messages at once. Their
// number is at most the average of what each waiter got lately. So the shares become even
// as fast.
type flow struct {
	sum float64 // messages; decays with time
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

// grain returns how many messages a waiter gets at least, as long as there are messages.
func (f *flow) grain(now time.Time, waiters int) int {
	return max(1, min(maxGrain, int(f.now(now))/max(1, waiters)))
}
