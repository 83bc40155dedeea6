package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
)

// maxSharedScanDuration is the longest that a queue's last full scan may have taken for the next one to share a transaction
// with other queues.
const maxSharedScanDuration = 50 * time.Millisecond

// errEvictedFromRound means that a claim and its acks were dropped from a round without effect, and must run
// separately.
var errEvictedFromRound = errors.New("the claim has left its round")

// joinsRound reports whether the queue's next scan runs in a round, where it can delay other queues.
func (d *dispatcher) joinsRound(full bool) bool {
	return !d.evictedFromRound && (!full || d.fullScanPacer.Took <= maxSharedScanDuration)
}

// claimUnfiltered runs one claim that leases messages for waiting polls without a key filter.
func (d *dispatcher) claimUnfiltered(group []*waiter, full bool) error {
	d.pendingReleases.Wait()
	job := &claimJob{channel: d.channel, waiters: group, expectedMessages: d.expectedMessages, roundRobinQuantum: d.deliveryRate.quantum(time.Now(), len(group))}
	if d.claimCount%claimsPerSettledRead == 0 {
		job.settledPosition = &d.settledPosition
	}
	if !full {
		job.scanStart = &d.scanStart
	}
	claim := d.claimInOwnTransaction
	if d.joinsRound(full) {
		claim = d.claimInRound
	}
	start, err := claim(job)
	if err != nil {
		d.evictedFromRound = d.evictedFromRound || errors.Is(err, errEvictedFromRound)
		return err
	}
	if full {
		d.fullScanPacer.Ran(start)
	}
	d.claimCount++
	d.evictedFromRound = false
	d.expectedMessages = 0
	for _, w := range group {
		d.expectedMessages += len(w.deliveries)
	}
	d.deliveryRate.add(time.Now(), d.expectedMessages)
	d.scanStart.advance(group, d.channel.FIFO, d.settledPosition)
	return nil
}

// claimInRound leases messages with a fast claim, in a transaction shared with acks and other queues. The returned
// start time is adjusted to exclude time spent waiting for other queues.
func (d *dispatcher) claimInRound(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	c := &roundClaim{claimJob: job, acks: d.pendingAcks(job.waiters), hasKeyConcurrency: d.hasKeyConcurrency}
	if d.claimCount == 0 {
		for _, w := range job.waiters {
			c.expectedMessages += w.wantedMessages
		}
	}
	err = dl.rounds.Submit(context.Background(), c)
	start = time.Now().Add(-c.fullScanDuration)
	if c.evicted || batch.Separable(err) {
		err = errEvictedFromRound
	}
	for _, a := range c.acks {
		a.committed = err == nil
	}
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return start, job.completeDeliveries(ctx, dl, err)
}

// claimInOwnTransaction leases messages in a separate transaction, for a claim that may be slow. It waits until the broker can
// spare a connection; start is when that wait ended.
func (d *dispatcher) claimInOwnTransaction(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	dl.slowClaimSlots <- struct{}{}
	defer func() { <-dl.slowClaimSlots }()
	start = time.Now()
	watch := &commitWatch{deliverer: dl, handovers: []*handover{job.newHandover()}}
	claiming, stop := context.WithTimeout(dl.env.Work, claimTimeout)
	defer stop()
	err = dl.runTransaction(claiming, watch.start, job.statements(false))
	watch.end(err)
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return start, job.completeDeliveries(ctx, dl, err)
}
