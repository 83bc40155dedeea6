package core

import (
	"time"

	"leat/eventstore/supervise"
)

// FullScanShare is the length of the pause after a scan, as a multiple of the scan's duration.
const FullScanShare = 20

// Pacer limits expensive scans to 1/20 of the time.
type Pacer struct {
	lastScanEnd time.Time
	Took        time.Duration
}

// Ran notes how long a scan took.
func (p *Pacer) Ran(start time.Time) {
	p.lastScanEnd = time.Now()
	p.Took = p.lastScanEnd.Sub(start)
}

// Due reports whether the next scan may run now, and when it may.
func (p *Pacer) Due(now time.Time) (at time.Time, ok bool) {
	at = p.lastScanEnd.Add(FullScanShare * p.Took)
	return at, !now.Before(at)
}

// BusyBackoff is the backoff between retries when one transaction of a bulk operation is blocked by another
// transaction's locks.
var BusyBackoff = supervise.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
