package deliver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Ack implements commands.Broker.Ack.
func (dl *Deliverer) Ack(ctx context.Context, req SettleRequest) (SettleResult, error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return SettleResult{}, err
	}
	defer leave()
	s, err := dl.prepareSettle(ctx, req)
	if err != nil {
		return SettleResult{}, err
	}
	return dl.ackSettlement(ctx, s)
}

func (dl *Deliverer) ackSettlement(ctx context.Context, s settlement) (SettleResult, error) {
	began := time.Now()
	done, err := dl.ack(ctx, s)
	return dl.afterAck(ctx, done, began, err)
}

// afterAck does the follow-up work after an ack's transaction, whose outcome is err.
func (dl *Deliverer) afterAck(ctx context.Context, done *ackJob, began time.Time, err error) (SettleResult, error) {
	s := done.settlement
	dl.env.Traces.Settle(ctx, "ack", s.channel.Name, began, s.receipts, err)
	if err != nil {
		return SettleResult{}, err
	}
	result, err := dl.buildSettleResult(ctx, s, done.statuses, done.position, outcomeAcked)
	dl.env.Metrics.Acked.Add(float64(result.Settled))
	if err == nil && result.Settled > 0 && (s.channel.FIFO && done.unblockedKeys || s.channel.KeysBounded) {
		dl.rewindScanToAcks(s)
		dl.env.Notifier.Committed(s.channel.ID) // the ack makes the next message of each key ready
	}
	return result, err
}

// ack first tries the receipts in a batch that does not wait for locks. After a lock conflict or a lost connection, it
// retries in a batch that does wait. Acks are idempotent.
func (dl *Deliverer) ack(ctx context.Context, s settlement) (*ackJob, error) {
	job := &ackJob{settlement: s}
	err := dl.rounds.Submit(ctx, job)
	if mustRetryBlocked(err) {
		err = dl.retryBlocked(ctx, s.channel.ID, job, err)
	}
	return job, err
}

// ackJob is one ack request in a batch, with its results.
type ackJob struct {
	settlement
	statuses      []receiptStatus
	position      domain.Position
	unblockedKeys bool // the batch's acks unblocked more messages of some FIFO key
	committed     bool // the acks have committed in the same transaction as their poll
}

func (a *ackJob) Size() (items, weight int) { return len(a.receipts), 0 }

// The query reads the position sequence last, so that the result is an upper bound on the new events' positions. It calls a
// volatile function for that, because PostgreSQL may evaluate a subquery before the ack.
const ackSQL = `-- commands.ack
select a.statuses, a.freed is true, pg_sequence_last_value('leat.position_seq')
from leat_core.ack_many($1, $2, $3, $4, $5, $6, $7) a`

// ackBatchStatement acks the receipts of several settlements in one statement.
func ackBatchStatement(jobs []*ackJob, wait bool) stmt.Statement {
	order := ackOrder(jobs)
	c := newAckColumns(jobs, order)
	var (
		statuses pgtype.FlatArray[int16] // pgx reads these types without reflection
		freed    bool
		position int64
	)
	ack := stmt.OneRow(ackSQL, []any{c.channels, c.actors, c.deliveries, c.groupStarts, c.messages, c.anyFIFO, wait}, &statuses, &freed, &position)
	return ack.Then(func() error {
		if statuses != nil && len(statuses) != len(order) {
			return fmt.Errorf("ack %d receipts: got %d statuses", len(order), len(statuses))
		}
		for _, job := range jobs {
			job.statuses = make([]receiptStatus, len(job.receipts))
			job.unblockedKeys = freed
			job.position = domain.Position(position)
		}
		for i, s := range statuses {
			jobs[order[i].settlement].statuses[order[i].receipt] = receiptStatus(s)
		}
		return nil
	})
}

// receiptIndex is the index of a settlement in a batch, and of a receipt in that settlement.
type receiptIndex struct{ settlement, receipt int }

// ackOrder sorts the receipts of a batch as leat_core.ack_many needs them: by channel, actor,
// delivery and message.
func ackOrder(batch []*ackJob) []receiptIndex {
	var order []receiptIndex
	for i, s := range batch {
		for j := range s.receipts {
			order = append(order, receiptIndex{i, j})
		}
	}
	compare := func(a, b receiptIndex) int {
		s, t := batch[a.settlement], batch[b.settlement]
		r, u := s.receipts[a.receipt], t.receipts[b.receipt]
		return cmp.Or(
			cmp.Compare(s.channel.ID, t.channel.ID),
			cmp.Compare(s.actor, t.actor),
			cmp.Compare(r.Delivery, u.Delivery),
			cmp.Compare(r.Message, u.Message))
	}
	if !slices.IsSortedFunc(order, compare) {
		slices.SortFunc(order, compare)
	}
	return order
}

// ackColumns are the parameters of leat_core.ack_many. A group has the messages of one delivery
// that one actor acks.
type ackColumns struct {
	channels    []int32
	actors      pgtype.FlatArray[pgtype.Text]
	deliveries  []int64
	groupStarts []int32 // index of each group's first message, from 1
	messages    []int64
	anyFIFO     bool // at least one channel is a FIFO queue
}

func newAckColumns(batch []*ackJob, order []receiptIndex) *ackColumns {
	c := &ackColumns{messages: make([]int64, 0, len(order))}
	var last *ackJob
	for _, p := range order {
		s := batch[p.settlement]
		receipt := s.receipts[p.receipt]
		if last == nil || s.channel.ID != last.channel.ID || s.actor != last.actor ||
			int64(receipt.Delivery) != c.deliveries[len(c.deliveries)-1] {
			c.channels = append(c.channels, int32(s.channel.ID))
			c.anyFIFO = c.anyFIFO || s.channel.FIFO
			c.actors = append(c.actors, pgtype.Text{String: s.actor, Valid: s.actor != ""})
			c.deliveries = append(c.deliveries, int64(receipt.Delivery))
			c.groupStarts = append(c.groupStarts, int32(len(c.messages)+1))
		}
		c.messages = append(c.messages, int64(receipt.Message))
		last = s
	}
	return c
}
