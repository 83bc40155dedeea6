package deliver

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Extend extends the leases of deliveries from the consumer's queue. If lease is 0, it uses the consumer's lease
// duration. Receipts that could not be extended free their prefetch slots.
func (c *Consumer) Extend(ctx context.Context, receipts []string, lease time.Duration) (SettleResult, time.Time, error) {
	return c.ExtendPrefetched(ctx, receipts, lease, nil)
}

// ExtendPrefetched extends leases for a consumer that buffers messages before passing them to a handler. Time in the
// buffer does not count towards the processing timeout. The callback returns how long a message's handler has been
// running, or 0 if it has not started.
func (c *Consumer) ExtendPrefetched(
	ctx context.Context, receipts []string, lease time.Duration, running func(domain.Receipt) time.Duration,
) (SettleResult, time.Time, error) {
	s, err := c.parseSettlement(receipts)
	if err != nil {
		return SettleResult{}, time.Time{}, err
	}
	span, err := c.deliverer.checkLease(lease)
	if err != nil {
		return SettleResult{}, time.Time{}, err
	}
	if !span.Valid {
		span = stmt.Interval(c.nextLease())
	}
	// A late extension must fail, as if the leases had expired. Otherwise the messages behind a FIFO key's expired one
	// would overtake its redelivery.
	c.extensionMu.RLock()
	if c.hasOverduePrefetched() {
		c.extensionMu.RUnlock()
		c.extensionMu.Lock()
		defer c.extensionMu.Unlock()
		c.releaseOverduePrefetched()
	} else {
		defer c.extensionMu.RUnlock()
	}
	e, err := c.extend(ctx, s, span, running)
	return e.SettleResult, e.earliestLeaseEnd, err
}

// extend extends leases, and records their new deadlines. The caller holds extensionMu.
func (c *Consumer) extend(
	ctx context.Context, s settlement, span pgtype.Interval, running func(domain.Receipt) time.Duration,
) (extendResult, error) {
	mine := c.attemptsByReceipt(s.receipts)
	var times []pgtype.Interval
	if running != nil {
		times = make([]pgtype.Interval, len(s.receipts))
		for i, r := range s.receipts {
			// Report handler running times only for this connection's receipts, so that a reconnect cannot reset the
			// processing timeout. The times are rounded, so that handlers that started almost together share one event.
			if mine[r] > 0 {
				times[i] = stmt.Interval(running(r).Truncate(c.Lease() / 30))
			}
		}
	}
	e, err := c.deliverer.extendLeases(ctx, extendAction, s, span, times)
	if err == nil {
		c.recordExtension(e, mine)
	}
	return e, err
}

// Hold extends the lease of each unsettled delivery that has less than half of the consumer's lease duration left.
// Calling it frequently keeps messages leased until the client settles them, or until the processing timeout.
func (c *Consumer) Hold(ctx context.Context) error {
	action := extendAction
	if c.request.Held {
		action = holdAction
	}
	c.mu.Lock()
	receipts := c.outstanding.endingBefore(time.Now().Add(c.lease / 2))
	receipts = slices.AppendSeq(receipts, maps.Keys(c.outstanding.expired))
	c.mu.Unlock()
	for part := range slices.Chunk(receipts, check.MaxReceipts) {
		s := settlement{channel: c.channel, actor: c.request.Consumer, receipts: part}
		e, err := c.deliverer.extendLeases(ctx, action, s, stmt.Interval(c.lease), nil)
		if err != nil {
			return err
		}
		c.recordExtension(e, c.attemptsByReceipt(part)) // excludes receipts that were settled meanwhile
	}
	return nil
}

// attemptsByReceipt returns the attempt number of each receipt that is still outstanding, or whose lease may be restarted.
func (c *Consumer) attemptsByReceipt(receipts []domain.Receipt) map[domain.Receipt]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	mine := make(map[domain.Receipt]int, len(receipts))
	for _, r := range receipts {
		if h := c.outstanding.find(r); h.group != nil {
			mine[r] = h.attempt
		} else if attempt, found := c.outstanding.expired[r]; found {
			mine[r] = attempt
		}
	}
	return mine
}

// recordExtension records the new deadlines after a lease extension, even if the old leases have expired meanwhile. It does so
// only for this consumer's own receipts, which are the keys of the given map.
func (c *Consumer) recordExtension(e extendResult, mine map[domain.Receipt]int) {
	defer c.signalWindowChanged() // Next must reset its lease expiry timer
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range e.Failed {
		r, _ := domain.ParseReceipt(f.Receipt) // cannot fail: it was formatted from a Receipt
		// Report a failed extension as a lost delivery, unless the message was acked: a handler may ack elsewhere, such
		// as in a transaction, and keep running.
		if lost := []domain.Receipt{r}; c.outstanding.remove(lost) > 0 && f.Message != failureByOutcome[outcomeAcked].Message {
			c.recordRevocation(lost, e.pastProcessingTimeout[r])
		}
	}
	for end, receipts := range e.receiptsByLeaseEnd {
		receipts = slices.DeleteFunc(receipts, func(r domain.Receipt) bool {
			h, known := c.outstanding.byMessage[r.Message]
			return mine[r] == 0 || known && h.delivery != r.Delivery
		})
		c.outstanding.add(receipts, end, func(i int) int { return mine[receipts[i]] })
	}
}
