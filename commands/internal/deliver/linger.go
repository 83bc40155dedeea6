package deliver

import (
	"context"
	"time"
)

const (
	idleAcksInterval = 10 * time.Millisecond // minimum interval between commits of idle consumers' acks
	leaseMargin      = time.Second           // an ack is delayed for batching only if this much lease time would remain
)

// linger briefly delays an idle consumer's ack, so that it can share a commit with others. Consumers that keep up with
// their queues get messages in turns, so each of their acks would otherwise need its own transaction.
//
// A consumer is idle if it is acking all its messages and is waiting for more, with room in its prefetch window. The
// delay therefore holds up no work, even if the consumer waits for the ack's response: its next delivery ends the
// delay.
func (c *Consumer) linger(ctx context.Context, receipts int) {
	c.mu.Lock()
	idle := c.waiting && c.Independent() && receipts == c.outstanding.len() && receipts < c.request.Prefetch
	if idle && c.flushNow == nil {
		c.flushNow = make(chan struct{})
	}
	hurry, leaseEnds := c.flushNow, c.outstanding.firstEnd()
	c.mu.Unlock()
	if !idle {
		return
	}
	if wait := c.deliverer.nextIdleAcks(time.Now()); wait > 0 && time.Until(leaseEnds) > wait+leaseMargin {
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
	if c.waiting = waiting; c.flushNow != nil {
		close(c.flushNow)
		c.flushNow = nil
	}
}

// nextIdleAcks returns how long to delay an idle consumer's ack, so that such acks are batched once per idleAcksInterval.
// It returns 0 if there was no such batch within that interval.
func (dl *Deliverer) nextIdleAcks(now time.Time) time.Duration {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	if since := now.Sub(dl.idleAcksAt); since >= 0 {
		dl.idleAcksAt = now.Add(max(0, idleAcksInterval-since))
	}
	return dl.idleAcksAt.Sub(now)
}
