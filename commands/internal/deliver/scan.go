package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// maxSharedScanDuration is the longest that a queue's last full scan may have taken for the next one to share a transaction
// with other queues.
const maxSharedScanDuration = 50 * time.Millisecond

// errEvictedFromSharedTx means that a claim and its acks were dropped from a shared transaction without effect, and must run
// separately.
var errEvictedFromSharedTx = errors.New("the claim has left its round")

// sharesTransaction reports whether the queue's next scan runs in a shared transaction, where it can delay other queues.
func (d *dispatcher) sharesTransaction(full bool) bool {
	return !d.evictedFromSharedTx && (!full || d.fullScanPacer.Took <= maxSharedScanDuration)
}

// claimUnfiltered runs one query that leases messages for waiting polls without a key filter.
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
	if d.sharesTransaction(full) {
		claim = d.claimInSharedTransaction
	}
	start, err := claim(job)
	if err != nil {
		d.evictedFromSharedTx = d.evictedFromSharedTx || errors.Is(err, errEvictedFromSharedTx)
		return err
	}
	if full {
		d.fullScanPacer.Ran(start)
	}
	d.claimCount++
	d.evictedFromSharedTx = false
	d.expectedMessages = 0
	for _, w := range group {
		d.expectedMessages += len(w.deliveries)
	}
	d.deliveryRate.add(time.Now(), d.expectedMessages)
	d.scanStart.advance(group, d.channel.FIFO, d.settledPosition)
	return nil
}

// claimInSharedTransaction leases messages with a fast query, in a transaction shared with acks and other queues. The returned
// start time is adjusted to exclude time spent waiting for other queues.
func (d *dispatcher) claimInSharedTransaction(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	c := &sharedTxClaim{claimJob: job, acks: d.pendingAcks(job.waiters), hasKeyConcurrency: d.hasKeyConcurrency}
	if d.claimCount == 0 {
		for _, w := range job.waiters {
			c.expectedMessages += w.wantedMessages
		}
	}
	err = dl.sharedTxBatcher.Submit(context.Background(), c)
	start = time.Now().Add(-c.fullScanDuration)
	if c.evicted || batch.Separable(err) {
		err = errEvictedFromSharedTx
	}
	for _, a := range c.acks {
		a.committed = err == nil
	}
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return start, job.completeDeliveries(ctx, dl, err)
}

// claimInOwnTransaction leases messages in a separate transaction, for a query that may be slow. It waits until the broker can
// spare a connection; start is when that wait ended.
func (d *dispatcher) claimInOwnTransaction(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	dl.slowClaimSlots <- struct{}{}
	defer func() { <-dl.slowClaimSlots }()
	start = time.Now()
	job.commitWatch = dl.watchCommit(d.channel.ID)
	claiming, stop := context.WithTimeout(dl.env.Work, claimTimeout)
	defer stop()
	err = stmt.Run(claiming, dl.env.Pool, job.statements(false)...)
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return start, job.completeDeliveries(ctx, dl, err)
}
