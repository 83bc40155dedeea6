package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// scanTiming is the duration of a full scan, for core.Pacer.
type scanTiming struct {
	mayBeSlow  bool          // reading the database's clock is worth a statement, even if the claim is alone in its transaction
	total      time.Duration // of the transaction, minus the full scans of other queues
	inDatabase time.Duration // 0: not measured
}

const claimEndSQL = `-- commands.claimEnd
select transaction_timestamp(), clock_timestamp()`

// errEvictedFromRound means that a claim and its acks were dropped from a round without effect, and must run
// separately.
var errEvictedFromRound = errors.New("the claim has left its round")

// joinsRound reports whether the queue's next scan runs in a round, where it can delay other queues.
func (d *dispatcher) joinsRound(full bool) bool {
	return !d.evictedFromRound && (!full || !d.fullScanPacer.IsSlow())
}

// claimUnfiltered runs one claim that leases messages for waiting polls without a key filter.
func (d *dispatcher) claimUnfiltered(group []*waiter, full bool) error {
	d.pendingReleases.Wait()
	job := &claimJob{channel: d.channel, waiters: group, expectedMessages: d.expectedMessages, roundRobinQuantum: d.deliveryRate.quantum(time.Now(), len(group))}
	if d.claimCount%claimsPerSettledRead == 0 {
		job.settledPosition = &d.settledPosition
	}
	if full {
		job.timing.mayBeSlow = d.evictedFromRound || !d.fullScanPacer.IsFast()
	} else {
		job.scanStart = &d.scanStart
	}
	claim := d.claimInOwnTransaction
	if d.joinsRound(full) {
		claim = d.claimInRound
	}
	if err := claim(job); err != nil {
		d.evictedFromRound = d.evictedFromRound || errors.Is(err, errEvictedFromRound)
		return err
	}
	if full {
		d.fullScanPacer.Ran(job.timing.total, job.timing.inDatabase)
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

// claimInRound leases messages with a fast claim, in a transaction shared with acks and other queues.
func (d *dispatcher) claimInRound(job *claimJob) error {
	dl := d.deliverer
	c := &roundClaim{claimJob: job, acks: d.pendingAcks(job.waiters), hasKeyConcurrency: d.hasKeyConcurrency}
	if d.claimCount == 0 {
		for _, w := range job.waiters {
			c.expectedMessages += w.wantedMessages
		}
	}
	c.mayShare = d.sharesClaims && d.expectedMessages <= maxSharedMessages
	err := dl.rounds.Submit(context.Background(), c)
	if c.evicted || batch.Separable(err) {
		err = errEvictedFromRound
	}
	for _, a := range c.acks {
		a.committed = err == nil
	}
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return job.completeDeliveries(ctx, dl, err)
}

// claimInOwnTransaction leases messages in a separate transaction, for a claim that may be slow. It waits until the broker can
// spare a connection.
func (d *dispatcher) claimInOwnTransaction(job *claimJob) error {
	dl := d.deliverer
	dl.slowClaimSlots <- struct{}{}
	defer func() { <-dl.slowClaimSlots }()
	var scanBegan, scanEnded time.Time
	statements := job.statements()
	if job.timing.mayBeSlow {
		statements = append(statements, stmt.OneRow(claimEndSQL, nil, &scanBegan, &scanEnded))
	}
	start := time.Now()
	watch := &commitWatch{deliverer: dl, handovers: []*handover{job.newHandover()}}
	claiming, stop := context.WithTimeout(dl.env.Work, claimTimeout)
	defer stop()
	err := dl.runTransaction(claiming, watch.start, statements)
	watch.end(err)
	job.timing.total = time.Since(start)
	job.timing.inDatabase = scanEnded.Sub(scanBegan)
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return job.completeDeliveries(ctx, dl, err)
}
