package deliver

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// ExtendRequest asks for longer leases.
type ExtendRequest struct {
	SettleRequest
	Lease time.Duration // counted from now; 0: the queue's lease
}

// The actions of leat_core.settle that extend leases.
const (
	extendAction = "extend"
	holdAction   = "hold" // also restarts expired leases
)

const extendSQL = `-- commands.extend
select e.statuses, pg_sequence_last_value('leat.position_seq'), e.lease_until, e.lease_ends, clock_timestamp()
from leat_core.settle($1, $2, $3, $7, nullif($5, ''), $4, running => $6) e`

// Extend implements commands.Broker.Extend.
func (dl *Deliverer) Extend(ctx context.Context, req ExtendRequest) (result SettleResult, until time.Time, err error) {
	return dl.extendByName(ctx, extendAction, req)
}

// Hold implements commands.Broker.Hold.
func (dl *Deliverer) Hold(ctx context.Context, req ExtendRequest) (SettleResult, error) {
	result, _, err := dl.extendByName(ctx, holdAction, req)
	return result, err
}

func (dl *Deliverer) extendByName(ctx context.Context, action string, req ExtendRequest) (result SettleResult, until time.Time, err error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return SettleResult{}, time.Time{}, err
	}
	defer leave()
	lease, err := dl.checkLease(req.Lease)
	if err != nil {
		return SettleResult{}, time.Time{}, err
	}
	result, err = dl.settleByName(ctx, req.SettleRequest, func(s settlement) (SettleResult, error) {
		e, err := dl.extendLeases(ctx, action, s, lease, nil)
		until = e.earliestLeaseEnd
		return e.SettleResult, err
	})
	return result, until, err
}

// checkLease checks a lease. 0 becomes null, which means the queue's lease.
func (dl *Deliverer) checkLease(lease time.Duration) (pgtype.Interval, error) {
	if lease == 0 {
		return pgtype.Interval{}, nil
	}
	var f check.Faults
	f.Between(-1, "lease", lease, check.MinLease, check.MaxLease)
	return stmt.Interval(lease), f.Err()
}

// extendResult is the result of extending leases.
type extendResult struct {
	SettleResult
	earliestLeaseEnd   time.Time                     // the earliest new lease deadline, by the database's clock
	receiptsByLeaseEnd map[leaseEnd][]domain.Receipt // the extended receipts, by their new lease deadline
	// pastProcessingTimeout are the failed receipts that are past the processing timeout.
	pastProcessingTimeout map[domain.Receipt]bool
}

// extendLeases extends leases. running is nil, or gives for each receipt how long a handler has had the message
// (see leat_core.extend_to_timeout).
func (dl *Deliverer) extendLeases(
	ctx context.Context, action string, s settlement, lease pgtype.Interval, running []pgtype.Interval,
) (e extendResult, err error) {
	var (
		asked, now time.Time
		ends       []time.Time // nil: the queue has no processing timeout
	)
	job := &settleJob{queue: s.channel.ID, receipts: s.receipts}
	if err := dl.settle(ctx, job, extendSQL, []any{lease, s.actor, running, action}, &asked, &ends, &now); err != nil {
		return e, err
	}
	local := time.Now() // for converting deadlines to the broker's clock, which may differ from the database's
	for i, end := range ends {
		if action == holdAction && !end.After(now) { // past the processing timeout, so the lease was not restarted
			job.statuses[i] = statusNotInFlight
		}
	}
	if e.SettleResult, err = dl.buildSettleResult(ctx, s, job.statuses, job.position); err != nil {
		return e, err
	}
	e.earliestLeaseEnd = asked
	e.receiptsByLeaseEnd = map[leaseEnd][]domain.Receipt{}
	e.pastProcessingTimeout = map[domain.Receipt]bool{}
	for i, r := range s.receipts {
		until := asked
		if ends != nil {
			until = ends[i]
		}
		if job.statuses[i] != statusSettled {
			e.pastProcessingTimeout[r] = ends != nil && !until.After(now)
			continue
		}
		if until.Before(e.earliestLeaseEnd) {
			e.earliestLeaseEnd = until
		}
		end := leaseEnd{at: local.Add(until.Sub(now)), isProcessingTimeout: until.Before(asked)}
		e.receiptsByLeaseEnd[end] = append(e.receiptsByLeaseEnd[end], r)
	}
	return e, nil
}
