package commands

import (
	"time"

	"leat/commands/internal/core"
)

const (
	sweepLookback       = 10 * time.Second // an incremental sweep looks back to this long before the previous sweep
	maxDeadIndexEntries = 1000             // if a full sweep reads more dead index entries, delay the next full one by sweepLookback
)

// sweepRange decides how far back each sweep looks. A full sweep has no bound. It is slow while any session holds an old
// snapshot, so it is paced, and incremental sweeps run in between. If a backlog is too old for those, every other sweep
// resumes it, so that neither it nor the timers that come due meanwhile have to wait.
type sweepRange struct {
	fullSweepPacer core.Pacer
	nextFullSweep  time.Time // there is no full sweep before this time
	resumesNext    bool      // it is the backlog's turn

	// By the database's clock.
	sweptUpTo time.Time // the last successful sweep has looked at everything that was due by then
	backlog   time.Time // where the work begins that full pages have left; zero: there is none
}

// next returns the earliest due time that the next sweep scans, or zero for a full sweep.
func (r *sweepRange) next(now time.Time) (since time.Time) {
	if r.resumesNext {
		r.resumesNext = false
		return r.backlog
	}
	if _, due := r.fullSweepPacer.Due(now); r.sweptUpTo.IsZero() || due && !now.Before(r.nextFullSweep) {
		return time.Time{}
	}
	return r.sweptUpTo.Add(-sweepLookback)
}

// record notes a successful sweep, which began at start.
func (r *sweepRange) record(start time.Time, s *sweepCall) {
	if s.since.IsZero() {
		r.fullSweepPacer.Ran(time.Since(start), s.ended.Sub(s.began))
		if s.wasted > maxDeadIndexEntries && !s.more {
			r.nextFullSweep = start.Add(sweepLookback)
		}
	}
	r.resumesNext = !r.backlog.IsZero() && r.backlog.Before(s.since)
	if !r.resumesNext {
		r.backlog = s.backlog.Time
	}
	r.sweptUpTo = s.began
	if !s.expiredBy.IsZero() && s.expiredBy.Before(s.began) {
		r.sweptUpTo = s.expiredBy // a later sweep has to look back to the leases that were spared
	}
}
