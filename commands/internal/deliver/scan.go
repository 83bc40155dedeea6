package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// maxSharedScan is how long a queue's last full scan may have taken if the next one is to run in a round.
const maxSharedScan = 50 * time.Millisecond

// errEvicted means that a claim and its acks were dropped from a shared round without effect, and must run separately.
var errEvicted = errors.New("the claim has left its round")

// shares reports whether the next scan runs in a shared round, where it can delay other queues.
func (d *dispatcher) shares(full bool) bool {
	return !d.evicted && (!full || d.full.Took <= maxSharedScan)
}

// scan runs one claim for waiters that take any message.
func (d *dispatcher) scan(group []*waiter, full bool) error {
	d.releases.Wait()
	job := &claimJob{channel: d.channel, waiters: group, likely: d.likely, grain: d.flow.grain(time.Now(), len(group))}
	if d.claims%settledEvery == 0 {
		job.settled = &d.settled
	}
	if !full {
		job.from = &d.from
	}
	claim := d.claimAlone
	if d.shares(full) {
		claim = d.claimInRound
	}
	start, err := claim(job)
	if err != nil {
		d.evicted = d.evicted || errors.Is(err, errEvicted)
		return err
	}
	if full {
		d.full.Ran(start)
	}
	d.claims++
	d.evicted, d.likely = false, 0
	for _, w := range group {
		d.likely += len(w.deliveries)
	}
	d.flow.add(time.Now(), d.likely)
	d.from.follow(group, d.channel.FIFO, d.settled)
	return nil
}

// claimInRound runs a short claim, in one transaction with acks and other claims. start leaves out the time that
// it has waited for other queues.
func (d *dispatcher) claimInRound(job *claimJob) (start time.Time, err error) {
	dl := d.deliverer
	c := &roundClaim{claimJob: job, acks: d.carried(job.waiters), keysBounded: d.keysBounded}
	if d.claims == 0 {
		for _, w := range job.waiters {
			c.likely += w.want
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
	return start, job.conclude(ctx, dl, err)
}

// claimAlone runs a claim that may take long. It waits until the broker can spare a
// connection; start is the time after that.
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
	return start, job.conclude(ctx, dl, err)
}
