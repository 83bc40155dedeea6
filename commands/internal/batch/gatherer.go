package batch

import (
	"time"
)

// Bounds of the time that a gatherer waits.
const (
	gatherShare = 4 // wait 1/4 of the time that the last batch took
	maxGather   = 2 * time.Millisecond
)

// Gatherer merges callers that ask again and again into one batch. Callers that were
// answered together ask again at almost the same time. One batch for all of them costs
// little more than a batch for the first caller alone.
//
// So a batch that would be smaller than the last waits for the other callers. It waits at
// most a quarter of the time that the last batch took. A lone caller never waits. The
// owner's mutex guards a gatherer.
type Gatherer struct {
	last int           // callers in the last batch
	took time.Duration // by the last batch
	full chan struct{} // closed when enough callers have come; nil: no batch waits
}

// Wait returns a function, which is to be called without the mutex. The function returns
// when as many callers have come as last time, or when the time is over.
func (g *Gatherer) Wait(have int, enough bool) (wait func()) {
	if have == 0 || have >= g.last || enough || g.full != nil {
		return func() {}
	}
	full := make(chan struct{})
	g.full = full
	timer := time.NewTimer(min(g.took/gatherShare, maxGather))
	return func() {
		defer timer.Stop()
		select {
		case <-full:
		case <-timer.C:
		}
	}
}

// Came notes how many callers wait, and whether they are enough for a batch.
func (g *Gatherer) Came(have int, enough bool) {
	if g.full != nil && (have >= g.last || enough) {
		close(g.full)
		g.full = nil
	}
}

// Begin notes that a batch starts: nothing waits for more callers.
func (g *Gatherer) Begin() { g.full = nil }

// Done notes the size and the time of a batch.
func (g *Gatherer) Done(callers int, took time.Duration) { g.last, g.took = callers, took }
