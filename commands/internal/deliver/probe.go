package deliver

import (
	"time"

	"leat/eventstore"
)

// Probe lets the tests of package commands observe and hold the dispatchers of a Broker.
type Probe Broker

// Statements whose plans are tested.
const (
	ClaimSQL = claimSQL
	LookSQL  = lookSQL
)

// Polls counts all polls, those for which no claim runs, and those of them that have found no message.
func (b *Probe) Polls() (all, atRest, waiting int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, d := range b.dispatchers {
		for _, w := range d.waiters {
			if all++; w.claiming {
				continue
			}
			if atRest++; w.tried || !d.emptySince.IsZero() {
				waiting++
			}
		}
	}
	return all, atRest, waiting
}

// HoldClaims takes all connections for long claims, until release.
func (b *Probe) HoldClaims() (release func()) {
	for range cap(b.claims) {
		b.claims <- struct{}{}
	}
	return func() {
		for range cap(b.claims) {
			<-b.claims
		}
	}
}

// Took is the duration of a queue's last full scan. Call it when no poll waits at the queue.
func (b *Probe) Took(queue eventstore.ChannelID) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.dispatchers[queue].full.Took
}

// SkipFullScans keeps the dispatcher of a queue from full scans, which depend on the clock.
// It returns false while the dispatcher runs.
func (b *Probe) SkipFullScans(queue eventstore.ChannelID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	d := b.dispatchers[queue]
	if !d.running {
		d.full.Ran(time.Now().Add(-time.Hour))
	}
	return !d.running
}
