package deliver

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
)

// StagedAck is a validated ack that is ready to run in a broker-managed transaction.
type StagedAck struct {
	job     ackJob
	refused bool
	// Committed must be called after a transaction with this ack has committed.
	Committed func()
}

// StageAck validates a request.
func (dl *Deliverer) StageAck(ctx context.Context, req SettleRequest) (*StagedAck, error) {
	began := time.Now()
	s, err := dl.prepareSettle(ctx, req)
	if err != nil {
		return nil, err
	}
	s.duplicateCount = 0 // AlreadySettled must count only earlier transactions, not duplicates within this request
	a := &StagedAck{job: ackJob{settlement: s}}
	a.Committed = func() {
		dl.env.Traces.Settle(ctx, "ack", s.channel.Name, began, s.receipts, nil)
		if !a.refused { // else the transaction is a duplicate, and has acked nothing
			dl.env.Metrics.Acked.Add(float64(len(s.receipts)))
		}
		if s.channel.FIFO || s.channel.KeysBounded {
			dl.env.Notifier.Committed(s.channel.ID)
		}
	}
	return a, nil
}

// Refused reports whether the ack's statement has failed, or has found one of its receipts not in flight.
func (a *StagedAck) Refused() bool { return a.refused }

const ackStagedSQL = `-- commands.ackStaged
select a.statuses, a.freed is true, pg_sequence_last_value('leat.position_seq')
from leat_core.ack_many($1, $2, $3, $4, $5, $6, $7) a
where leat_core.accepted((1 = any (a.statuses)) is not true) is not null`

// StagedAckStatement returns the statement that runs acks. It notes refusals with leat_core.accepted.
func StagedAckStatement(acks ...*StagedAck) stmt.Statement {
	jobs := make([]*ackJob, len(acks))
	for i, a := range acks {
		jobs[i] = &a.job
	}
	ack := ackBatchStatement(jobs, true)
	ack.SQL = ackStagedSQL
	return ack.OnError(func() {
		for _, a := range acks {
			a.refused = true
		}
	}).Then(func() error {
		for _, a := range acks {
			a.refused = slices.Contains(a.job.statuses, statusNotInFlight)
		}
		return nil
	})
}

// AckIn acks messages within tx, a transaction that the broker has opened. The caller must call the returned function
// after tx commits.
func (dl *Deliverer) AckIn(ctx context.Context, tx pgx.Tx, req SettleRequest) (result SettleResult, committed func(), err error) {
	a, err := dl.StageAck(ctx, req)
	if err != nil {
		return result, nil, err
	}
	if err := stmt.Run(ctx, tx, StagedAckStatement(a)); err != nil {
		return result, nil, err
	}
	result, err = dl.buildSettleResult(ctx, a.job.settlement, a.job.statuses, a.job.position, outcomeAcked)
	if err == nil && len(result.Failed) > 0 { // the cached queue ID may be stale, so look it up again
		dl.env.Channels.Forget(req.Queue)
		if now, err := dl.env.Channels.FindQueue(ctx, dl.env.Pool, req.Queue); err != nil {
			return result, nil, err
		} else if now.ID != a.job.channel.ID {
			return dl.AckIn(ctx, tx, req)
		}
	}
	return result, a.Committed, err
}
