package deliver

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
)

// AckIn acks messages within tx, a transaction that the broker has opened. The caller must call the returned function
// after tx commits.
func (dl *Deliverer) AckIn(ctx context.Context, tx pgx.Tx, req SettleRequest) (result SettleResult, committed func(), err error) {
	began := time.Now()
	s, err := dl.prepareSettle(ctx, req)
	if err != nil {
		return result, nil, err
	}
	s.repeated = 0 // AlreadySettled must count only earlier transactions, not duplicates within this request
	job := &ackJob{settlement: s}
	if err := stmt.Run(ctx, tx, ackAll([]*ackJob{job}, true)); err != nil {
		return result, nil, err
	}
	result, err = dl.settled(ctx, s, job.statuses, job.position, outcomeAcked)
	if err == nil && len(result.Failed) > 0 { // the cached queue ID may be stale, so look it up again
		dl.env.Channels.Forget(req.Queue)
		if now, err := dl.env.Channels.FindQueue(ctx, dl.env.DB, req.Queue); err != nil {
			return result, nil, err
		} else if now.ID != s.channel.ID {
			return dl.AckIn(ctx, tx, req)
		}
	}
	return result, func() {
		dl.env.Traces.Settle(ctx, "ack", s.channel.Name, began, s.receipts, nil)
		dl.env.Metrics.Acked.Add(float64(result.Settled))
		if s.channel.FIFO || s.channel.KeysBounded {
			dl.env.Notifier.Committed(s.channel.ID)
		}
	}, err
}
