package deliver

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
	"leat/commands/internal/usage"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// slowCommitThreshold is how long a commit may take before its leases are restarted.
const slowCommitThreshold = 500 * time.Millisecond

// handover is what one transaction delivers from one queue. The queue makes no other delivery until await has returned.
type handover struct {
	queue   domain.ChannelID
	waiters []*waiter

	ready      chan struct{} // closed when the watch of a slow commit is done with the queue; nil after a fast commit
	restartErr error
}

// await takes the result of the commit, and waits until the waiters may get their messages.
func (h *handover) await(err error) error {
	h.awaitWatch()
	return cmp.Or(err, h.restartErr)
}

func (h *handover) awaitWatch() {
	if h.ready != nil {
		<-h.ready
	}
}

// commitWatch follows a transaction that delivers messages. Their leases run while it commits, which can take seconds,
// for example while a synchronous standby restarts. The watch keeps such leases from expiring, and restarts them before
// the consumers get the messages. Each of its statements covers all queues of the transaction. A fast commit costs only a timer.
type commitWatch struct {
	deliverer *Deliverer
	handovers []*handover

	began    time.Time
	timer    *time.Timer      // fires to record the commit as slow
	finished chan []*handover // takes the handovers that no longer need that record
}

// commit is core.Env.Commit under the watch. It may be repeated after a rollback. The caller must call end.
func (c *commitWatch) commit(took prometheus.Observer, statements []stmt.Statement) error {
	ctx, cancel := c.deliverer.env.BatchContext()
	defer cancel()
	began := time.Now()
	defer func() { took.Observe(time.Since(began).Seconds()) }()
	return c.deliverer.runTransaction(ctx, c.start, statements)
}

// runTransaction is stmt.Run on the pool. It calls acquired once it has a connection: the wait for one costs no lease any time.
func (dl *Deliverer) runTransaction(ctx context.Context, acquired func(), statements []stmt.Statement) error {
	conn, err := dl.env.Pool.Acquire(ctx)
	if err != nil {
		return eventstore.FromPg(err)
	}
	defer conn.Release()
	acquired()
	return stmt.Run(ctx, conn, statements...)
}

func (c *commitWatch) start() {
	if c.timer != nil || len(c.handovers) == 0 {
		return
	}
	c.began = time.Now()
	c.finished = make(chan []*handover)
	c.timer = time.AfterFunc(slowCommitThreshold, c.recordSlowCommit)
}

// end takes the result of the commit, and reports whether it was slow. It does not block, so that the transaction's
// acks and publishes need not wait for the restart of leases.
func (c *commitWatch) end(err error) (slow bool) {
	if c.timer == nil || c.timer.Stop() {
		return false
	}
	for _, h := range c.handovers {
		h.ready = make(chan struct{})
	}
	if err == nil {
		go c.restart(c.handovers)
	} else {
		go func() { c.finished <- c.handovers }()
	}
	return true
}

// restart restarts the leases of several queues together. If one of them is blocked or fails, it bisects them, so that
// the others neither wait for it nor need a transaction each.
func (c *commitWatch) restart(handovers []*handover) {
	err := c.deliverer.restartLeases(handovers, c.began)
	if half := len(handovers) / 2; half > 0 && batch.Separable(err) {
		go c.restart(handovers[:half])
		c.restart(handovers[half:])
		return
	}
	for _, h := range handovers {
		if slices.ContainsFunc(h.waiters, func(w *waiter) bool { return len(w.deliveries) > 0 }) {
			h.restartErr = err
		}
	}
	c.finished <- handovers
}

const (
	recordSlowCommitSQL = `-- commands.recordSlowCommit
insert into leat.slow_commits (channel_id, broker, began, until)
select q.id, $2, clock_timestamp() - $3::interval, clock_timestamp() + interval '5 s'
from unnest($1::integer[]) q (id)
on conflict (channel_id, broker) do update set began = excluded.began, until = excluded.until`

	// Waiting for the expired rows of other commits could deadlock with their renewal.
	endSlowCommitSQL = `-- commands.endSlowCommit
delete from leat.slow_commits
where ctid = any (array(
    select s.ctid from leat.slow_commits s
    where (s.channel_id = any ($1::integer[]) and s.broker = $2) or s.until < clock_timestamp()
    for update skip locked))`
)

// recordSlowCommit keeps each queue in leat.slow_commits until its handover is finished, so that no broker's sweeper
// expires its leases. If this broker dies, the records expire.
func (c *commitWatch) recordSlowCommit() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	pending := slices.Clone(c.handovers)
	record := func() { c.execBestEffort(recordSlowCommitSQL, pending, stmt.Interval(time.Since(c.began))) }
	record()
	for len(pending) > 0 {
		select {
		case <-tick.C:
			record()
		case finished := <-c.finished:
			c.execBestEffort(endSlowCommitSQL, finished)
			pending = slices.DeleteFunc(pending, func(h *handover) bool { return slices.Contains(finished, h) })
			for _, h := range finished {
				close(h.ready)
			}
		}
	}
}

// execBestEffort runs a statement that updates leat.slow_commits, without waiting for the disk or a standby. A failure is only
// logged. A lease may then expire before it is renewed, in which case the consumer does not get those messages.
func (c *commitWatch) execBestEffort(sql string, handovers []*handover, args ...any) {
	env := c.deliverer.env
	ctx, cancel := context.WithTimeout(env.Work, 3*time.Second)
	defer cancel()
	queues := make([]int32, len(handovers))
	for i, h := range handovers {
		queues[i] = int32(h.queue)
	}
	args = append([]any{queues, env.Notifier.Broker()}, args...)
	if err := stmt.Run(ctx, env.Pool, stmt.NoRow(usage.AsyncSQL), stmt.NoRow(sql, args...)); err != nil {
		env.Logger.Debug("note a slow commit of deliveries", "queues", queues, "error", err)
	}
}

// mayHaveCommitted reports whether a transaction may have been committed in spite of the error.
func mayHaveCommitted(err error) bool {
	e, ok := errors.AsType[*domain.Error](err)
	return ok && e.Uncertain
}

const probeCommitSQL = `-- commands.probeCommit
select leat_core.durable_position(-1, true)`

// probeCommit tests whether commits work again after a delivery's commit had an unknown outcome. Until they do, it
// returns an error, which holds off further deliveries. A commit that times out waiting for a standby still takes
// effect, so those deliveries would use up attempts without reaching a consumer.
func (d *dispatcher) probeCommit() error {
	if !d.commitUncertain {
		return nil
	}
	dl := d.deliverer
	dl.slowClaimSlots <- struct{}{}
	defer func() { <-dl.slowClaimSlots }()
	ctx, cancel := context.WithTimeout(dl.env.Work, claimTimeout)
	defer cancel()
	err := stmt.Run(ctx, dl.env.Pool, stmt.NoRow(probeCommitSQL))
	d.commitUncertain = err != nil
	return err
}
