package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// maxSharedScan is the longest that a queue's last full scan may have taken for the next one to share a transaction
// with other queues.
const maxSharedScan = 50 * time.Millisecond

// errEvicted means that a claim and its acks were dropped from a shared transaction without effect, and must run
// separately.
var errEvicted = errors.New("the claim has left its round")

// sharesTransaction reports whether the queue's next scan runs in a shared transaction, where it can delay other queues.
func (d *dispatcher) sharesTransaction(full bool) bool {
	return !d.evicted && (!full || d.fullScanPacer.Took <= maxSharedScan)
}

// scan runs one query that leases messages for waiting polls without a key filter.
func (d *dispatcher) scan(group []*waiter, full bool) error {
	d.releases.Wait()
	job := &claimJob{channel: d.channel, waiters: group, expectedMessages: d.expectedMessages, quantum: d.deliveryRate.quantum(time.Now(), len(group))}
	if d.claims%claimsPerSettledRead == 0 {
		job.settled = &d.settledPosition
	}
	if !full {
		job.from = &d.from
	}
	claim := d.claimAlone
	if d.sharesTransaction(full) {
		claim = d.claimInRound
	}
	start, err := claim(job)
	if err != nil {
		d.evicted = d.evicted || errors.Is(err, errEvicted)
		return err
	}
	if full {
		d.fullScanPacer.Ran(start)
	}
	d.claims++
	d.evicted, d.expectedMessages = false, 0
	for _, w := range group {
		d.expectedMessages += len(w.deliveries)
	}
	d.deliveryRate.add(time.Now(), d.expectedMessages)
	d.from.advance(group, d.channel.FIFO, d.settledPosition)
	return nil
}

// claimInRound leases messages with a fast query, in a transaction shared with acks and other queues. The returned
// start time is adjusted to exclude time spent waiting for other queues.
func (d *dispatcher) claimInRound(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	c := &roundClaim{claimJob: job, acks: d.pendingAcks(job.waiters), keysBounded: d.keysBounded}
	if d.claims == 0 {
		for _, w := range job.waiters {
			c.expectedMessages += w.want
		}
	}
	err = dl.rounds.Submit(context.Background(), c)
	start = time.Now().Add(-c.took)
	if c.evicted || batch.Separable(err) {
		err = errEvicted
	}
	for _, a := range c.acks {
		a.committed = err == nil
	}
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return start, job.completeDeliveries(ctx, dl, err)
}

// claimAlone leases messages in a separate transaction, for a query that may be slow. It waits until the broker can
// spare a connection; start is when that wait ended.
func (d *dispatcher) claimAlone(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	dl.claims <- struct{}{}
	defer func() { <-dl.claims }()
	start = time.Now()
	job.commit = dl.watchCommit(d.channel.ID)
	claiming, stop := context.WithTimeout(dl.env.Work, claimTimeout)
	defer stop()
	err = stmt.Run(claiming, dl.env.Pool, job.claim(false)...)
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return start, job.completeDeliveries(ctx, dl, err)
}
