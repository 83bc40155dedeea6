package deliver

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
)

// AckIn acks in a transaction of the broker's own. The caller calls committed after the commit.
func AckIn(ctx context.Context, b *Broker, tx pgx.Tx, req SettleRequest) (result SettleResult, committed func(), err error) {
	began := time.Now()
	s, err := b.prepareSettle(ctx, req)
	if err != nil {
		return result, nil, err
	}
	s.repeated = 0 // AlreadySettled is to count earlier transactions only
	job := &ackJob{settlement: s}
	if err := stmt.Run(ctx, tx, ackAll([]*ackJob{job}, true)); err != nil {
		return result, nil, err
	}
	result, err = b.settled(ctx, s, job.statuses, job.position, outcomeAcked)
	if err == nil && len(result.Failed) > 0 { // the cached queue may have been deleted
		b.env.Channels.Forget(req.Queue)
		if now, err := b.env.Channels.FindQueue(ctx, b.env.DB, req.Queue); err != nil {
			return result, nil, err
		} else if now.ID != s.channel.ID {
			return AckIn(ctx, b, tx, req)
		}
	}
	return result, func() {
		b.env.Traces.Settle(ctx, "ack", s.channel.Name, began, s.receipts, nil)
		b.env.Metrics.Acked.Add(float64(result.Settled))
		if s.channel.FIFO || s.channel.KeysBounded {
			b.env.Notifier.Committed(s.channel.ID)
		}
	}, err
}
