package deliver

import (
	"context"
	"time"

	"leat/eventstore"
)

// Stop ends deliveries to the consumer, which can still settle the outstanding ones. Call it after Next has returned.
func (c *Consumer) Stop() {
	if c.waiter != nil {
		c.deliverer.giveBack(c.channel, c.request.Consumer, receiptsOf(c.dispatcher.withdraw(c.waiter)))
		c.waiter = nil
	}
	c.deliverer.unregister(c)
}

// SetPrefetch changes how many deliveries may be outstanding. Call it between two calls of Next.
func (c *Consumer) SetPrefetch(n int) { c.request.Prefetch = n }

// Free releases a delivery's slot in the prefetch window before it is settled.
func (c *Consumer) Free(receipt eventstore.Receipt) { c.drop([]eventstore.Receipt{receipt}) }

// AckReceipts is Ack for receipts of this consumer's deliveries.
func (c *Consumer) AckReceipts(ctx context.Context, receipts []eventstore.Receipt) error {
	_, err := c.ack(ctx, settlement{channel: c.channel, actor: c.request.Consumer, receipts: receipts})
	return err
}

// OnTimeoutChange sets a callback that runs in its own goroutine when ProcessingTimeout changes. Existing leases keep
// the old timeout until they are extended, so a caller that extends them with Hold must call Hold again after a change.
func (c *Consumer) OnTimeoutChange(changed func()) { c.onTimeout.Store(&changed) }

func (c *Consumer) setTimeout(timeout time.Duration) {
	old := time.Duration(c.timeout.Swap(int64(timeout)))
	if changed := c.onTimeout.Load(); changed != nil && old != timeout {
		go (*changed)()
	}
}
