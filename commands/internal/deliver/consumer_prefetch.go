package deliver

import (
	"slices"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Only this broker knows which deliveries are prefetched. If it crashes, those that have waited longer than the processing
// timeout get the error class ProcessingTimeout too, and so become dead letters if the queue does not retry that class.

// maxPrefetchedBytes is the size of prefetched messages at which deliveries pause. Messages in handlers do not count.
const maxPrefetchedBytes = 16 << 20

// Started notes that handlers have begun these deliveries. From its first call on, even with no receipts, the other
// deliveries count as prefetched, which has two effects:
//
//   - While 16 MiB of them wait, the consumer gets no more.
//   - If their lease runs out, they are released, so that a stalled client costs them no attempt.
func (c *Consumer) Started(receipts []domain.Receipt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reportsStarts = true
	before := c.slotsByBytes()
	c.outstanding.start(receipts)
	c.strikeLateStarts(receipts)
	if c.slotsByBytes() > before {
		c.signalWindowChanged()
	}
	c.schedulePrefetchCheck()
}

// slotsByBytes estimates from the latest deliveries how many more messages reach maxPrefetchedBytes. The caller holds mu.
func (c *Consumer) slotsByBytes() int {
	if !c.reportsStarts {
		return check.MaxPoll
	}
	size := max(c.outstanding.latestMeanSize, 1)
	return min(max(maxPrefetchedBytes-c.outstanding.prefetchedBytes+size-1, 0)/size, check.MaxPoll)
}

// schedulePrefetchCheck starts the timer of checkPrefetched, if there is anything to check. It is not left to Next,
// whose caller may be blocked in a write to the stalled client. The caller holds mu.
func (c *Consumer) schedulePrefetchCheck() {
	if c.reportsStarts && c.prefetchCheck == nil && !c.closed && c.outstanding.len() > 0 {
		c.prefetchCheck = time.AfterFunc(c.Lease()/10, c.checkPrefetched)
	}
}

// checkPrefetched keeps the leases of prefetched messages from expiring, which would count as an attempt.
//
// It cannot simply release them early: until the deadline that the client knows, the client may start a handler. So it
// extends each such lease without telling the client, and releases the message at that deadline.
func (c *Consumer) checkPrefetched() {
	c.extensionMu.Lock()
	defer c.extensionMu.Unlock()
	c.releaseOverduePrefetched()
	for part := range slices.Chunk(c.unextendedPrefetched(), check.MaxReceipts) {
		if err := c.extendSilently(part); err != nil {
			c.deliverer.env.Logger.Debug("extend the leases of a silent consumer", "queue", c.channel.Name, "error", err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prefetchCheck = nil
	c.schedulePrefetchCheck()
}

// releaseOverduePrefetched revokes and releases the prefetched messages that are past the client's deadline. The caller
// holds extensionMu.
func (c *Consumer) releaseOverduePrefetched() {
	c.mu.Lock()
	overdue := c.overduePrefetched()
	if len(overdue) > 0 {
		c.outstanding.remove(overdue)
		c.noteSpared(overdue)
		c.recordRevocation(overdue, false)
		c.suspectSilence()
		c.signalWindowChanged()
	}
	c.mu.Unlock()
	c.deliverer.releaseWithRetry(c.channel, c.request.Consumer, releaseSent, overdue)
}

// overduePrefetched returns the prefetched messages that are past the client's deadline. The caller holds mu.
func (c *Consumer) overduePrefetched() []domain.Receipt {
	now := time.Now()
	return c.prefetched(func(h heldDelivery) bool { return !h.clientDeadline.IsZero() && !now.Before(h.clientDeadline) })
}

func (c *Consumer) hasOverduePrefetched() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.overduePrefetched()) > 0
}

// unextendedPrefetched returns the prefetched messages that the client should have extended by now. The client libraries
// do so before half a lease is over.
func (c *Consumer) unextendedPrefetched() []domain.Receipt {
	c.mu.Lock()
	defer c.mu.Unlock()
	soon := time.Now().Add(c.Lease() * 2 / 5)
	return c.prefetched(func(h heldDelivery) bool { return h.clientDeadline.IsZero() && h.group.end.at.Before(soon) })
}

// prefetched returns the prefetched messages that match, or none once Close is releasing them. The caller holds mu.
func (c *Consumer) prefetched(match func(heldDelivery) bool) (receipts []domain.Receipt) {
	for id, h := range c.outstanding.byMessage {
		if h.prefetched && !c.closed && match(h) {
			receipts = append(receipts, domain.Receipt{Delivery: h.delivery, Message: id})
		}
	}
	return receipts
}

// extendSilently extends the leases of prefetched messages, and notes the deadlines that the client still goes by.
func (c *Consumer) extendSilently(receipts []domain.Receipt) error {
	deadlines := make(map[domain.Receipt]time.Time, len(receipts))
	c.mu.Lock()
	for _, r := range receipts {
		if h := c.outstanding.find(r); h.group != nil {
			deadlines[r] = h.group.end.at
		}
	}
	c.mu.Unlock()
	notRunning := func(domain.Receipt) time.Duration { return 0 }
	s := settlement{channel: c.channel, actor: "leat", receipts: receipts}
	if _, err := c.extend(c.deliverer.env.Work, s, stmt.Interval(c.nextLease()), notRunning); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for r, deadline := range deadlines {
		if h := c.outstanding.find(r); h.group != nil {
			h.clientDeadline = deadline
			c.outstanding.byMessage[r.Message] = h
		}
	}
	return nil
}
