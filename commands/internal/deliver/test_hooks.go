package deliver

import (
	"time"

	"leat/eventstore/domain"
)

// Probe lets the tests of package commands observe and hold the dispatchers of a Deliverer.
type Probe Deliverer

// Statements that tests count.
const (
	ClaimSQL       = claimSQL
	ClaimSharedSQL = claimSharedSQL
	LookSQL        = findReadySQL
)

// Polls returns three counts: all pending polls, those with no claim in progress (atRest), and those at rest
// that have already found the queue empty (waiting).
func (dl *Probe) Polls() (all, atRest, waiting int) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, d := range dl.dispatchers {
		for _, w := range d.waiters {
			all++
			if w.claiming {
				continue
			}
			atRest++
			if w.claimAttempted || !d.emptySince.IsZero() {
				waiting++
			}
		}
	}
	return all, atRest, waiting
}

// HoldRounds blocks all rounds until release is called.
func (dl *Probe) HoldRounds() (waiting func() int, release func()) { return dl.rounds.Hold() }

// KeepSlowClaims raises the timeout of claims, so that they stay in their round even on a very
// busy machine. Call it before the first poll.
func (dl *Probe) KeepSlowClaims() { dl.roundStatementTimeout = time.Hour }

// HoldIdleAcks makes the acks of idle consumers wait for an hour, or until their next deliveries.
// state reports whether a consumer is in Next, and whether one of its acks waits.
func (dl *Probe) HoldIdleAcks(c *Consumer) (state func() (inNext, lingers bool)) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	dl.idleAckFlushAt = time.Now().Add(time.Hour)
	return func() (bool, bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.waitingInNext, c.ackFlushSignal != nil
	}
}

// HoldClaims blocks all claims until release is called: it pauses the rounds, and takes all
// connection slots for slow claims.
func (dl *Probe) HoldClaims() (release func()) {
	_, releaseRounds := dl.HoldRounds()
	for range cap(dl.slowClaimSlots) {
		dl.slowClaimSlots <- struct{}{}
	}
	return func() {
		releaseRounds()
		for range cap(dl.slowClaimSlots) {
			<-dl.slowClaimSlots
		}
	}
}

// Took is the duration of a queue's last full scan. Call it when no poll waits at the queue.
func (dl *Probe) Took(queue domain.ChannelID) time.Duration {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	return dl.dispatchers[queue].fullScanPacer.Took
}

// SkipFullScans suppresses a queue's periodic full scans, which would make a test depend on timing. While the queue's
// dispatcher is running, it does nothing and returns false.
func (dl *Probe) SkipFullScans(queue domain.ChannelID) bool {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	d := dl.dispatchers[queue]
	if !d.running {
		d.fullScanPacer.Ran(time.Hour, time.Hour)
	}
	return !d.running
}

// FindReady returns the queues that a fallback check would wake.
func (dl *Probe) FindReady(queues []domain.ChannelID) []domain.ChannelID {
	return (*Deliverer)(dl).findReady(queues)
}
