package core

import (
	"time"

	"leat/eventstore/supervise"
)

// FullScanShare is how many times longer than a scan the pause after it is.
const FullScanShare = 20

// Pacer limits expensive scans to 1/20 of the time.
type Pacer struct {
	ended time.Time
	Took  time.Duration
}

// Ran notes how long a scan took.
func (p *Pacer) Ran(start time.Time) {
	p.ended = time.Now()
	p.Took = p.ended.Sub(start)
}

// Due reports whether the next scan may run now, and when it may.
func (p *Pacer) Due(now time.Time) (at time.Time, ok bool) {
	at = p.ended.Add(FullScanShare * p.Took)
	return at, !now.Before(at)
}

// BusyBackoff spaces the attempts of a page whose locks another transaction holds.
var BusyBackoff = supervise.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
