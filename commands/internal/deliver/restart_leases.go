package deliver

import (
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// maxLeaseRestarts limits the restarts of a lease, if they also commit slowly.
const maxLeaseRestarts = 3

// restartLeases resets the waiters' leases to their full length, and drops the messages whose lease was lost. If that
// commit is slow too, the next restart adds an allowance for the delay. No lease has begun before leasedAt.
func (dl *Deliverer) restartLeases(handovers []*handover, leasedAt time.Time) error {
	var allowance time.Duration
	for range maxLeaseRestarts {
		served, args := servedWaiters(handovers)
		if len(served) == 0 {
			return nil
		}
		asked := time.Now()
		held, began, err := dl.restartLeasesOnce(append(args, stmt.Interval(allowance)), len(handovers) > 1)
		if err != nil {
			return err
		}
		atRisk := false
		for _, w := range served {
			changed := w.applyRenewedLease(held, began)
			lostATenth := time.Since(leasedAt) > w.leaseEnd.Sub(leasedAt)/10 // as in leat_core.restart_leases
			atRisk = atRisk || changed || lostATenth
		}
		took := time.Since(asked) // includes the wait for a connection, because the handover needs one more
		if !atRisk || took < allowance+slowCommitThreshold {
			return nil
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
	Delivery domain.Position
	Messages []domain.MessageID
	Until    time.Time
	Left     float64 // remaining lease time in seconds
}

// restartLeasesOnce runs restartLeasesSQL. If it is shared by several queues, it waits only briefly for a lock.
func (dl *Deliverer) restartLeasesOnce(args []any, shared bool) (held []renewedLease, began time.Time, err error) {
	var statements []stmt.Statement
	if shared {
		statements = append(statements, stmt.NoRow(shortLockTimeoutSQL, roundLockTimeout))
	}
	statements = append(statements, stmt.Statement{
		SQL: restartLeasesSQL, Args: args,
		Read: func(rows pgx.Rows) (err error) {
			held, err = pgx.CollectRows(rows, pgx.RowToStructByPos[renewedLease])
			return err
		},
	})
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	err = dl.runTransaction(ctx, func() { began = time.Now() }, statements)
	return held, began, err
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
// It reports whether the lease has changed.
func (w *waiter) applyRenewedLease(held []renewedLease, began time.Time) (changed bool) {
	var lease renewedLease // stays zero if the delivery has ended
	delivery := w.deliveries[0].Receipt.Delivery
	if at := slices.IndexFunc(held, func(l renewedLease) bool { return l.Delivery == delivery }); at >= 0 {
		lease = held[at]
	}
	changed = !lease.Until.Equal(w.deliveries[0].LeaseUntil)
	w.deliveries = slices.DeleteFunc(w.deliveries, func(d Delivery) bool { return !slices.Contains(lease.Messages, d.MessageID) })
	for i := range w.deliveries {
		w.deliveries[i].LeaseUntil = lease.Until
	}
	w.leaseEnd = began.Add(time.Duration(lease.Left * float64(time.Second)))
	return changed
}
