package deliver

import (
	"context"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// settleJob is a statement that nacks, releases or extends deliveries of one queue, and shares a commit with other jobs.
type settleJob struct {
	queue     domain.ChannelID
	receipts  []domain.Receipt
	isNack    bool
	statement stmt.Statement
	evicted   bool // it failed or timed out in a round, which was repeated without it

	statuses []receiptStatus
	position domain.Position
}

// settleOverhead is how many receipts an ack settles in the time that a settleJob takes for one.
const settleOverhead = 25

func (j *settleJob) Size() (items, weight int) { return len(j.receipts) + settleOverhead, 1 }

// settle runs a job's statement. Its parameters are the queue, the receipts and args. Its result has the statuses of the receipts,
// a log position, and a column for each target.
func (dl *Deliverer) settle(ctx context.Context, j *settleJob, sql string, args []any, targets ...any) error {
	deliveries, messages := receiptColumns(j.receipts)
	j.statement = stmt.OneRow(sql, append([]any{j.queue, deliveries, messages}, args...), append([]any{&j.statuses, &j.position}, targets...)...)
	err := dl.rounds.Submit(ctx, j)
	if mustRetryBlocked(err) || err == nil && j.evicted {
		return dl.retryBlocked(ctx, j.queue, j, err)
	}
	return err
}

const lockSettlementsSQL = `-- commands.lockSettlements
select leat_core.lock_settlements($1, $2, $3, $4, $5)`

// lockSettlements returns the statement that locks what several settlements change, or none if a single statement does all the work.
// Each statement would keep the lock order only for its own locks.
func lockSettlements(acks []*ackJob, settles []*settleJob, lockTimeout string) []stmt.Statement {
	if len(settles) == 0 || len(acks)+len(settles) == 1 {
		return nil
	}
	var (
		queues, nacked []int32
		receipts       []domain.Receipt
	)
	for _, a := range acks {
		queues = append(queues, int32(a.channel.ID))
		receipts = append(receipts, a.receipts...)
	}
	for _, s := range settles {
		queues = append(queues, int32(s.queue))
		receipts = append(receipts, s.receipts...)
		if s.isNack {
			nacked = append(nacked, int32(s.queue))
		}
	}
	deliveries, messages := receiptColumns(receipts)
	return []stmt.Statement{stmt.NoRow(lockSettlementsSQL, queues, nacked, deliveries, messages, lockTimeout)}
}
