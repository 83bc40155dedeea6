package deliver

import (
	"context"
	"time"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
)

const releaseSQL = `-- commands.release
select s.statuses, (select p.last_value from leat.position_seq p)
from leat_core.settle($1, $2, $3, 'release', nullif($4, '')) s`

// Release gives messages back, for a consumer that stops. The messages can be delivered
// again at once, and the attempt does not count.
func (b *Broker) Release(ctx context.Context, req SettleRequest) (SettleResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return SettleResult{}, err
	}
	defer leave()
	return b.oneQueue(ctx, req, func(s settlement) (SettleResult, error) {
		return b.releaseSettlement(ctx, s)
	})
}

func (b *Broker) releaseSettlement(ctx context.Context, s settlement) (SettleResult, error) {
	deliveries, messages := columns(s.receipts)
	b.returned(s.channel.ID, s.receipts)
	began := time.Now()
	result, err := b.settle(ctx, s, []string{outcomeReleased}, releaseSQL, s.channel.ID, deliveries, messages, s.actor)
	b.env.Traces.Settle(ctx, "release", s.channel.Name, began, s.receipts, err)
	if err == nil && result.Settled > 0 {
		b.returned(s.channel.ID, s.receipts)
		b.env.Notifier.Committed(s.channel.ID)
	}
	return result, err
}

// returned makes the next short claim start before released messages. So these are
// delivered before newer messages. Call it before the release, because a claim may see the
// released messages at once. Call it again after the release, for a claim that ran at the
// same time.
func (b *Broker) returned(queue eventstore.ChannelID, receipts []eventstore.Receipt) {
	b.mu.Lock()
	defer b.mu.Unlock()
	d := b.dispatchers[queue]
	if d == nil {
		return
	}
	for _, r := range receipts {
		d.returned = min(d.returned, int64(r.Message))
	}
}

// Bounds of giveBack.
const (
	giveBackWithin = 5 * time.Second
	giveBackEvery  = 100 * time.Millisecond
)

// giveBack releases messages of a consumer that went away. After an error it tries again
// for a while.
func (b *Broker) giveBack(ch core.Channel, consumer string, receipts []eventstore.Receipt) {
	if len(receipts) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(b.env.Work, giveBackWithin)
	defer cancel()
	b.returned(ch.ID, receipts)
	for {
		err := b.releaseMany(ctx, ch.ID, receipts, consumer)
		if err == nil {
			b.returned(ch.ID, receipts)
			b.env.Notifier.Committed(ch.ID)
			return
		}
		if core.IsGone(err) {
			return
		}
		wait := time.NewTimer(giveBackEvery)
		select {
		case <-wait.C:
			if temporary(err) {
				continue
			}
		case <-ctx.Done():
			wait.Stop()
		}
		b.env.Logger.Warn("release messages of a consumer that went away: they are delivered again when their lease ends",
			"queue", ch.Name, "messages", len(receipts), "error", err)
		return
	}
}

// releaseMany releases messages, and does not report on each receipt.
func (b *Broker) releaseMany(
	ctx context.Context, queue eventstore.ChannelID, receipts []eventstore.Receipt, actor string,
) error {
	deliveries, messages := columns(receipts)
	var (
		statuses []status
		position eventstore.Position
	)
	return stmt.QueryRow(ctx, b.env.DB, releaseSQL, []any{queue, deliveries, messages, actor}, &statuses, &position)
}
