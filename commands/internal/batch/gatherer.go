package batch

import (
	"time"
)

// Bounds of the time that a gatherer waits.
const (
	gatherShare = 4 // wait 1/4 of the time that the last batch took,
	mergeShare  = 2 // or 1/2 for a merge
	maxGather   = 2 * time.Millisecond
	mergePause  = 32 // after a merge has timed out, so many chances of one are passed over
)

// Gatherer merges callers that ask again and again into one batch. Callers that were
// answered together ask again at almost the same time. One batch for all of them costs
// little more than a batch for the first caller alone.
//
// So a batch that would be smaller than the last waits for the other callers. It waits at
// most a quarter of the time that the last batch took, or half of it after Merge. A lone
// caller never waits. The owner's mutex guards a gatherer.
type Gatherer struct {
	last   int           // callers in the last batch
	others int           // callers that waited for it, and are to be merged with those
	pause  int           // see mergePause
	took   time.Duration // by the last batch
	full   chan struct{} // closed when enough callers have come; nil: no batch waits
}

// Wait returns a function, which is to be called without the mutex. The function returns
// when the expected callers have come, or when the time is over.
func (g *Gatherer) Wait(have int, enough bool) (wait func()) {
	if have == 0 || have >= g.last+g.others || enough || g.full != nil {
		return func() {}
	}
	full, limit := make(chan struct{}), g.took/gatherShare
	if g.full = full; g.others > 0 {
		limit = g.took / mergeShare
	}
	timer := time.NewTimer(min(limit, maxGather))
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
	if g.full != nil && (have >= g.last+g.others || enough) {
		close(g.full)
		g.full = nil
	}
}

// Begin notes that a batch starts: nothing waits for more callers.
func (g *Gatherer) Begin() {
	if g.full != nil && g.others > 0 {
		g.pause = mergePause
	}
	g.full, g.others = nil, 0
}

// Merge notes how many other callers wait just before a batch is answered. The next batch then expects both groups, which
// would otherwise take turns, with a commit each. Callers that do not come back soon make that wait useless, so it is
// rarely repeated after a timeout.
func (g *Gatherer) Merge(others int) {
	if others > 0 && g.pause > 0 {
		g.pause--
	} else {
		g.others = others
	}
}

// Done notes the size and the time of a batch.
func (g *Gatherer) Done(callers int, took time.Duration) { g.last, g.took = callers, took }
