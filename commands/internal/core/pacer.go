package core

import (
	"time"

	"leat/eventstore/supervise"
)

// fullScanShare is the length of the pause after a scan, as a multiple of the scan's duration.
const fullScanShare = 20

// SlowScan is the duration above which a scan cannot run every second within its share of the time.
const SlowScan = time.Second / fullScanShare

// Pacer limits expensive scans to 1/20 of the time.
type Pacer struct {
	lastScanEnd time.Time
	Took        time.Duration
}

// Ran notes how long a scan took: in all, and by the database's clock (0 if unknown). The waits for a connection, the network and
// the commit count only up to SlowScan. So they space out cheap scans, but never make one slow, or put it off for over a second.
func (p *Pacer) Ran(total, inDatabase time.Duration) {
	p.lastScanEnd = time.Now()
	p.Took = max(inDatabase, min(total, SlowScan))
}

// IsSlow reports whether the last scan itself was slow.
func (p *Pacer) IsSlow() bool { return p.Took > SlowScan }

// IsFast reports whether the last scan was fast even with its waits.
func (p *Pacer) IsFast() bool { return p.Took > 0 && p.Took < SlowScan }

// Due reports whether the next scan may run now, and when it may.
func (p *Pacer) Due(now time.Time) (at time.Time, ok bool) {
	at = p.lastScanEnd.Add(fullScanShare * p.Took)
	return at, !now.Before(at)
}

// BusyBackoff is the backoff between retries when one transaction of a bulk operation is blocked by another
// transaction's locks.
var BusyBackoff = supervise.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
