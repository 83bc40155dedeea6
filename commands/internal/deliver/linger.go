package deliver

import (
	"context"
	"time"
)

const (
	idleAckFlushInterval = 10 * time.Millisecond // minimum interval between commits of idle consumers' acks
	minLeaseToDelayAck   = time.Second           // an ack is delayed for batching only if this much lease time would remain
)

// delayAckForBatching briefly delays an idle consumer's ack, so that it can share a commit with others. Consumers that keep up with
// their queues get messages in turns, so each of their acks would otherwise need its own transaction.
//
// A consumer is idle if it is acking all its messages and is waiting for more, with room in its prefetch window. The
// delay therefore holds up no work, even if the consumer waits for the ack's response: its next delivery ends the
// delay.
func (c *Consumer) delayAckForBatching(ctx context.Context, receipts int) {
	c.mu.Lock()
	idle := c.waitingInNext && c.Independent() && receipts == c.outstanding.len() && receipts < c.request.Prefetch
	if idle && c.ackFlushSignal == nil {
		c.ackFlushSignal = make(chan struct{})
	}
	hurry := c.ackFlushSignal
	leaseEnds := c.outstanding.earliestLeaseEnd()
	c.mu.Unlock()
	if !idle {
		return
	}
	if wait := c.deliverer.idleAckDelay(time.Now()); wait > 0 && time.Until(leaseEnds) > wait+minLeaseToDelayAck {
		select {
		case <-time.After(wait):
		case <-hurry:
		case <-ctx.Done():
		}
	}
}

// setWaiting notes whether Next is running.
func (c *Consumer) setWaiting(waiting bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waitingInNext = waiting
	if c.ackFlushSignal != nil {
		close(c.ackFlushSignal)
		c.ackFlushSignal = nil
	}
}

// idleAckDelay returns how long to delay an idle consumer's ack, so that such acks are batched once per idleAckFlushInterval.
// It returns 0 if there was no such batch within that interval.
func (dl *Deliverer) idleAckDelay(now time.Time) time.Duration {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	if since := now.Sub(dl.idleAckFlushAt); since >= 0 {
		dl.idleAckFlushAt = now.Add(max(0, idleAckFlushInterval-since))
	}
	return dl.idleAckFlushAt.Sub(now)
}
