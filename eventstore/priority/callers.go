package priority

import (
	"runtime"
	"runtime/metrics"
)

const (
	floodCallers = 512 // fewer waiting publishes are never limited
	// The limit lies between 8,192 callers, which is more than a batch can hold, and 128.
	maxCallers  = 8192
	maxHalvings = 6
)

// CallerLimit limits how many callers of one channel share a batch during a flood. A commit wakes all of its callers, and acks
// and deliveries then wait behind them in Go's scheduler. Smaller batches leave the excess in the line instead. They also cost
// the database more, so the limit is low only while the broker itself is the bottleneck.
//
// The zero value is ready to use. It is not safe for concurrent use.
type CallerLimit struct {
	halvings int
}

// Of returns how many callers of one channel may join the next batch, if so many wait in the whole line.
func (l *CallerLimit) Of(waiting int) int {
	if waiting <= floodCallers {
		return waiting
	}
	return min(waiting, maxCallers>>l.halvings)
}

// Adjust halves the limit if the broker is saturated, and doubles it otherwise. Call it after each batch, whose callers
// count as waiting.
func (l *CallerLimit) Adjust(waiting int, saturated bool) {
	if waiting <= floodCallers {
		return
	}
	if saturated {
		l.halvings = min(l.halvings+1, maxHalvings)
	} else {
		l.halvings = max(l.halvings-1, 0)
	}
}

// Saturated reports whether several goroutines are waiting for each CPU of this process. Ask it before waking any.
func Saturated() bool {
	sample := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(sample)
	runnable := sample[0].Value
	return runnable.Kind() == metrics.KindUint64 && runnable.Uint64() > 2*uint64(runtime.GOMAXPROCS(0))
}
