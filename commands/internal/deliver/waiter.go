package deliver

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"leat/commands/internal/core"
	"leat/eventstore/domain"
)

// waiter is a pending poll. The Deliverer's mu guards its fields, except that while claiming is set, the dispatcher has
// exclusive use of wantedMessages, deliveries, receiptsToRelease and leaseEnd.
type waiter struct {
	req                  PollRequest
	ack                  *ackJob // acks to commit with the first delivery attempt, after which this waiter completes
	priority             int     // higher priorities are served first
	deadline             time.Time
	wantedMessages       int // how many messages the current claim asks for; at most req.Max
	deliveries           []Delivery
	receiptsToRelease    []domain.Receipt // leased messages to release, because their payloads exceeded the total size limit
	leaseEnd             time.Time        // end of the lease, by this broker's clock
	err                  error            // error of the last attempt
	claiming             bool             // a claim is leasing messages for this waiter right now
	prefetchWindowClosed bool             // the consumer's prefetch window closed while messages were being leased for it
	claimAttempted       bool             // at least one attempt was made
	removed              bool             // the waiter has been removed from the dispatcher
	completed            bool             // the waiter has its result
	done                 chan struct{}    // closed when the waiter has its result
	errChanged           chan struct{}    // for consumers: signals that err is a new temporary error
}

func newWaiter(req PollRequest, deadline time.Time) *waiter {
	return &waiter{req: req, deadline: deadline, done: make(chan struct{})}
}

// newConsumerWaiter makes a waiter that waits until it is withdrawn.
func newConsumerWaiter(req PollRequest, priority int) *waiter {
	w := newWaiter(req, time.Now().Add(forever))
	w.priority = priority
	w.errChanged = make(chan struct{}, 1)
	return w
}

const forever = 100 * 365 * 24 * time.Hour

// hasKeyFilter reports whether the waiting consumer accepts only certain routing keys. If so, it can share a claim
// only with waiters that want the same keys.
func (w *waiter) hasKeyFilter() bool { return len(w.req.RoutingKeys) > 0 }

// expired reports whether the waiter's deadline has passed.
func (w *waiter) expired(now time.Time) bool { return !now.Before(w.deadline) }

// awaitDeliveries queues a waiter with its dispatcher, and waits for the result.
func (dl *Deliverer) awaitDeliveries(ctx context.Context, ch core.Channel, w *waiter) ([]Delivery, error) {
	_, hasDeadline := ctx.Deadline()
	d := dl.joinDispatcher(ch, w, !hasDeadline)
	wait := time.NewTimer(time.Until(w.deadline))
	defer wait.Stop()
	stopping := dl.env.Stopping
	for {
		select {
		case <-w.done:
			if ctx.Err() != nil {
				d.removeAndRelease(w)
				return nil, ctx.Err()
			}
			return w.deliveries, w.err
		case <-wait.C:
			// The poll has timed out. If the dispatcher has not yet tried to fetch messages for it, keep waiting for
			// the result of that first attempt.
			if d.removeTimedOut(w) {
				return nil, w.err
			}
		case <-stopping:
			if d.removeTimedOut(w) {
				return nil, core.ShuttingDown()
			}
			stopping = nil
		case <-ctx.Done():
			d.removeAndRelease(w)
			return nil, ctx.Err()
		}
	}
}

// joinDispatcher adds the waiter to its dispatcher, and starts the dispatcher if necessary. If the last claim emptied the queue
// and no wake-up has come since, the first attempt is put off until the next wake-up or the waiter's deadline.
//
// If helps is true, the calling goroutine makes the first attempt itself, as in Coalescer.Submit.
func (dl *Deliverer) joinDispatcher(ch core.Channel, w *waiter, helps bool) *dispatcher {
	d, first := dl.enqueue(ch, w)
	if !first {
		return d
	}
	if helps {
		select {
		case <-d.woken:
			d.attemptDelivery()
			if _, needed := d.markAsleep(); !needed {
				return d
			}
		default:
		}
	}
	dl.mu.Lock()
	defer dl.mu.Unlock()
	dl.env.Hold() // make shutdown wait for the dispatcher, which may outlive the commands that it serves
	dl.env.Workers.Run(d.run)
	return d
}

// enqueue adds the waiter to the line of its dispatcher. If first is true, the caller has
// to run the dispatcher.
func (dl *Deliverer) enqueue(ch core.Channel, w *waiter) (d *dispatcher, first bool) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	d = dl.dispatchers[ch.ID]
	if d == nil {
		d = &dispatcher{deliverer: dl, channel: ch, woken: make(chan struct{}, 1), maxPerWaiter: unlimited, rateLimitRemaining: unlimited, lowestReleasedID: math.MaxInt64}
		dl.dispatchers[ch.ID] = d
	}
	at := len(d.waiters)
	for at > 0 && d.waiters[at-1].priority < w.priority {
		at--
	}
	d.waiters = slices.Insert(d.waiters, at, w)
	d.followsAcks = d.followsAcks || ch.FIFO && w.req.OnePerKey
	d.gatherer.Came(len(d.waiters), false)
	now := time.Now()
	if w.hasKeyFilter() || w.ack != nil || w.expired(now) || now.Sub(d.emptySince) > fallbackInterval {
		d.wake()
	}
	first = !d.running
	d.running = true
	return d, first
}

// removeTimedOut removes a waiting poll that has timed out. It returns false, and leaves the poll waiting, if a claim
// for it is running or none has been tried yet. The dispatcher then responds once that claim has run.
func (d *dispatcher) removeTimedOut(w *waiter) bool {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if w.completed || w.claiming {
		return false
	}
	if !w.claimAttempted {
		d.wake()
		return false
	}
	d.removeWithoutResult(w)
	return true
}

// removeAndRelease removes a waiter whose caller went away, and releases its messages.
func (d *dispatcher) removeAndRelease(w *waiter) {
	d.deliverer.releaseWithRetry(d.channel, w.req.Consumer, releaseUnsent, receiptsOf(d.withdraw(w)))
}

// withdraw removes a waiting consumer, and returns any messages already leased to it. If a claim for it is
// still running, the dispatcher releases the messages that this claim leases.
func (d *dispatcher) withdraw(w *waiter) []Delivery {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if w.completed {
		return w.deliveries
	}
	d.removeWithoutResult(w)
	return nil
}

// updateWaiterLimits changes how many messages a waiting consumer wants, and their lease, unless a claim for it is
// running. A waiter that wants none is removed, at once or when that claim ends.
func (d *dispatcher) updateWaiterLimits(w *waiter, most int, lease time.Duration) (out bool) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	switch {
	case w.completed || w.claiming:
		w.prefetchWindowClosed = most <= 0
	case most > 0:
		w.req.Max = most
		w.req.Lease = lease
	default:
		d.removeWithoutResult(w)
		return true
	}
	return false
}

// lastError returns the error of the waiter's last attempt.
func (d *dispatcher) lastError(w *waiter) error {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	return w.err
}

// recordError records an attempt's error on a waiter that keeps waiting. A consumer is signalled if the error code has
// changed.
func (w *waiter) recordError(err error) {
	if w.errChanged != nil && err != nil && !sameCode(err, w.err) {
		select {
		case w.errChanged <- struct{}{}:
		default:
		}
	}
	w.err = err
}

// removeWithoutResult removes a waiter without a result. The dispatcher exits when its last waiter is gone.
func (d *dispatcher) removeWithoutResult(w *waiter) {
	d.remove(w)
	if len(d.waiters) == 0 {
		d.endPause()
	}
}

func (d *dispatcher) remove(w *waiter) {
	w.removed = true
	if i := slices.Index(d.waiters, w); i >= 0 {
		d.waiters = slices.Delete(d.waiters, i, i+1)
	}
}

func receiptsOf(deliveries []Delivery) []domain.Receipt {
	receipts := make([]domain.Receipt, len(deliveries))
	for i := range deliveries {
		receipts[i] = deliveries[i].Receipt
	}
	return receipts
}

// sameCode reports whether two errors have the same code, or neither has a code.
func sameCode(a, b error) bool {
	x, _ := errors.AsType[*domain.Error](a)
	y, _ := errors.AsType[*domain.Error](b)
	return (x == nil) == (y == nil) && (x == nil || x.Code == y.Code)
}
