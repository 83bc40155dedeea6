package deliver

import (
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore"
)

// maxLeaseRestarts limits the restarts of a lease, if they also commit slowly.
const maxLeaseRestarts = 3

// restartLeases resets the waiters' leases to their full length, and drops the messages whose lease was lost. If that
// commit is slow too, the next restart adds an allowance for the delay.
func (dl *Deliverer) restartLeases(handovers []*handover) error {
	var allowance time.Duration
	for range maxLeaseRestarts {
		took, err := dl.restartLeasesOnce(handovers, allowance)
		if err != nil || took < allowance+slowCommitThreshold {
			return err
		}
		allowance = took
	}
	return nil
}

// The order of the queues is the lock order of their lanes.
const restartLeasesSQL = `-- commands.restartLeases
select l.delivery, l.message_ids, l.lease_until, extract(epoch from l.lease_until - clock_timestamp())::float8
from (
    select d.queue, array_agg(d.delivery) as deliveries, array_agg(d.lease) as leases
    from unnest($1::integer[], $2::bigint[], $3::interval[]) d (queue, delivery, lease)
    group by d.queue
    order by d.queue
) q
cross join lateral leat_core.restart_leases(q.queue, q.deliveries, q.leases, $4) l`

// renewedLease describes a delivery's renewed lease, as returned by leat_core.restart_leases.
type renewedLease struct {
	Delivery eventstore.Position
	Messages []eventstore.MessageID
	Until    time.Time
	Left     float64 // remaining lease time in seconds
}

// restartLeasesOnce resets the leases in one transaction, and returns its duration.
func (dl *Deliverer) restartLeasesOnce(handovers []*handover, allowance time.Duration) (time.Duration, error) {
	served, args := servedWaiters(handovers)
	if len(served) == 0 {
		return 0, nil
	}
	var (
		statements []stmt.Statement
		held       []renewedLease
		began      time.Time
	)
	if len(handovers) > 1 {
		statements = append(statements, stmt.NoRow(shortLockTimeoutSQL, roundLockTimeout))
	}
	statements = append(statements, stmt.Statement{
		SQL: restartLeasesSQL, Args: append(args, stmt.Interval(allowance)),
		Read: func(rows pgx.Rows) (err error) {
			held, err = pgx.CollectRows(rows, pgx.RowToStructByPos[renewedLease])
			return err
		},
	})
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	if err := dl.runTransaction(ctx, func() { began = time.Now() }, statements); err != nil {
		return 0, err
	}
	for _, w := range served {
		w.applyRenewedLease(held, began)
	}
	return time.Since(began), nil
}

// servedWaiters returns the waiters that have a delivery, and the array parameters of restartLeasesSQL for them.
func servedWaiters(handovers []*handover) (served []*waiter, args []any) {
	var (
		queues     []int32
		deliveries []int64
		leases     pgtype.FlatArray[pgtype.Interval]
	)
	for _, h := range handovers {
		for _, w := range h.waiters {
			if len(w.deliveries) == 0 {
				continue
			}
			var lease pgtype.Interval
			if w.req.Lease > 0 {
				lease = stmt.Interval(w.req.Lease)
			}
			served = append(served, w)
			queues = append(queues, int32(h.queue))
			deliveries = append(deliveries, int64(w.deliveries[0].Receipt.Delivery))
			leases = append(leases, lease)
		}
	}
	return served, []any{queues, deliveries, leases}
}

// applyRenewedLease updates the waiter's deliveries from the result of a restart that began at the given time.
func (w *waiter) applyRenewedLease(held []renewedLease, began time.Time) {
	var lease renewedLease // stays zero if the delivery has ended
	delivery := w.deliveries[0].Receipt.Delivery
	if at := slices.IndexFunc(held, func(l renewedLease) bool { return l.Delivery == delivery }); at >= 0 {
		lease = held[at]
	}
	w.deliveries = slices.DeleteFunc(w.deliveries, func(d Delivery) bool { return !slices.Contains(lease.Messages, d.MessageID) })
	for i := range w.deliveries {
		w.deliveries[i].LeaseUntil = lease.Until
	}
	w.leaseEnd = began.Add(time.Duration(lease.Left * float64(time.Second)))
}
