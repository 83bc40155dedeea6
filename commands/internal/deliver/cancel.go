package deliver

import (
	"context"
	"crypto/rand"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// The same statement asks the other brokers with consumers of the queue to revoke the receipt. Nobody awaits their response:
// a consumer that misses the revocation learns of it when it extends its lease.
const cancelInFlightSQL = `-- commands.cancelInFlight
with outcome as materialized (
    select c.cancelled, c.delivery from leat_core.cancel_in_flight($1, $2, nullif($3, '')) c
), ordered as (
    insert into leat.consumer_orders (request, broker, channel_id, consumer, address, disconnect, actor, expires_at, delivery, message_id)
    select $4, u.broker, u.channel_id, '', '', false, $3, clock_timestamp() + $5::interval, o.delivery, $2
    from outcome o
    join leat.queue_uses u on u.channel_id = $1 and u.consumers > 0 and u.broker <> $6
    where o.cancelled and o.delivery is not null
)
select o.cancelled, coalesce(o.delivery, 0) from outcome o`

// CancelInFlight implements commands.Broker.CancelInFlight.
func (dl *Deliverer) CancelInFlight(ctx context.Context, actor, queue string, id domain.MessageID) error {
	leave, err := dl.env.Enter()
	if err != nil {
		return err
	}
	defer leave()
	var f check.Faults
	f.Label("actor", actor)
	if err := f.Err(); err != nil {
		return err
	}
	dl.env.Channels.Forget(queue) // the queue may have been recreated
	ch, err := dl.env.Channels.FindQueue(ctx, dl.env.Pool, queue)
	if err != nil {
		return err
	}
	var cancelled bool
	receipt := domain.Receipt{Message: id}
	args := []any{ch.ID, id, actor, rand.Text(), stmt.Interval(releaseRequestTimeout), dl.env.Notifier.Broker()}
	deleteExpiredOrders := stmt.NoRow(deleteReleaseRequestsSQL, "")
	if err := stmt.Run(ctx, dl.env.Pool, stmt.OneRow(cancelInFlightSQL, args, &cancelled, &receipt.Delivery), deleteExpiredOrders); err != nil {
		return err
	}
	if !cancelled {
		return domain.NewError(domain.MessageNotWaiting, "Message %d is neither waiting nor in flight in queue %s.", id, queue)
	}
	dl.revoke(ch.ID, receipt)
	dl.env.Notifier.Committed(ch.ID) // the next message of a FIFO key may be ready
	return nil
}

// revoke tells the consumer that holds a receipt, if it is on this broker, that its delivery has ended.
func (dl *Deliverer) revoke(queue domain.ChannelID, receipt domain.Receipt) {
	receipts := []domain.Receipt{receipt}
	for _, c := range dl.registry.matching(func(c *Consumer) bool { return c.channel.ID == queue }) {
		c.mu.Lock()
		if c.outstanding.remove(receipts) > 0 {
			c.recordRevocation(receipts, false)
			c.signalWindowChanged()
		}
		c.mu.Unlock()
	}
}
