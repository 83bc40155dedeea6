package batch

import (
	"time"
)

// Limits on how long a Gatherer waits.
const (
	gatherWaitDivisor      = 4 // wait up to 1/4 of the last batch's duration
	mergeWaitDivisor       = 2 // when merging two groups of callers, wait up to 1/2 of the last batch's duration
	maxGatherWait          = 2 * time.Millisecond
	mergeSkipsAfterTimeout = 32 // number of Merge calls to ignore after an attempt to merge has timed out
)

// Gatherer keeps callers that send requests in a loop together in one batch. Callers that get their responses together
// send their next requests at almost the same time, and one batch for all costs little more than a batch for the first.
//
// So a batch that would be smaller than the last waits for the missing callers: for at most a quarter of the last
// batch's duration, or half of it after Merge. A lone caller never waits. The owner's mutex guards a Gatherer.
type Gatherer struct {
	lastBatchCallers  int           // callers in the last batch
	queuedCallers     int           // callers that queued during the last batch, to be merged with its callers
	mergeSkipsLeft    int           // remaining Merge calls to ignore after a timeout; see mergeSkipsAfterTimeout
	lastBatchDuration time.Duration // duration of the last batch
	enoughCallers     chan struct{} // closed when enough callers have come; nil: no batch waits
}

// Wait returns a function that blocks until the expected callers have arrived or the wait times out. Call that function
// without holding the mutex.
func (g *Gatherer) Wait(have int, enough bool) (wait func()) {
	if have == 0 || have >= g.lastBatchCallers+g.queuedCallers || enough || g.enoughCallers != nil {
		return func() {}
	}
	full := make(chan struct{})
	limit := g.lastBatchDuration / gatherWaitDivisor
	g.enoughCallers = full
	if g.queuedCallers > 0 {
		limit = g.lastBatchDuration / mergeWaitDivisor
	}
	timer := time.NewTimer(min(limit, maxGatherWait))
	return func() {
		defer timer.Stop()
		select {
		case <-full:
		case <-timer.C:
		}
	}
}

// Came records the number of waiting callers, and whether they fill a batch.
func (g *Gatherer) Came(have int, enough bool) {
	if g.enoughCallers != nil && (have >= g.lastBatchCallers+g.queuedCallers || enough) {
		close(g.enoughCallers)
		g.enoughCallers = nil
	}
}

// Begin records that a batch has started, which ends the wait for more callers.
func (g *Gatherer) Begin() {
	if g.enoughCallers != nil && g.queuedCallers > 0 {
		g.mergeSkipsLeft = mergeSkipsAfterTimeout
	}
	g.enoughCallers = nil
	g.queuedCallers = 0
}

// Merge records how many other callers are queued just before a batch completes. The next batch then waits for both
// groups, which would otherwise alternate, with a commit each. That wait is wasted if callers do not return promptly,
// so merging backs off after a timeout.
func (g *Gatherer) Merge(others int) {
	if others > 0 && g.mergeSkipsLeft > 0 {
		g.mergeSkipsLeft--
	} else {
		g.queuedCallers = others
	}
}

// Done records a batch's size and duration.
func (g *Gatherer) Done(callers int, took time.Duration) {
	g.lastBatchCallers = callers
	g.lastBatchDuration = took
}
