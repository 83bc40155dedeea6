package client

import (
	"sync/atomic"
	"time"

	"leat/api"
)

// stallAfter is how long all handlers have to be busy before the consumer pauses its deliveries. Handlers that
// return sooner benefit from prefetching.
const stallAfter = 100 * time.Millisecond

// stallDetector notices when all handlers of a consumer are busy, and none returns.
type stallDetector struct {
	handlers int32
	changed  chan struct{}
	timer    *time.Timer
	busy     atomic.Int32
	overdue  atomic.Bool // all handlers were busy until the stall timer fired, and none has returned since
}

func newStallDetector(handlers int, changed chan struct{}) *stallDetector {
	s := &stallDetector{handlers: int32(handlers), changed: changed}
	s.timer = time.AfterFunc(idleTimerDuration, func() {
		s.overdue.Store(true)
		signal(changed)
	})
	s.timer.Stop()
	return s
}

func (s *stallDetector) enter() {
	if s.busy.Add(1) == s.handlers {
		s.overdue.Store(false)
		s.timer.Reset(stallAfter)
	}
}

func (s *stallDetector) leave() {
	s.busy.Add(-1)
	if s.overdue.Swap(false) {
		signal(s.changed)
	}
}

func (s *stallDetector) stalled() bool { return s.overdue.Load() && s.busy.Load() == s.handlers }

// flowFrame returns the frame that pauses or resumes deliveries, or nil if the server is up to date. The caller holds
// mu.
func (c *settlementWriter) flowFrame() any {
	paused := c.consumer.stall.stalled() || c.consumer.pendingReleases > 0
	if !c.supportsFlowControl || c.paused != nil && *c.paused == paused {
		return nil
	}
	c.paused = new(paused)
	return api.FlowFrame{Type: api.FrameFlow, Paused: paused}
}

// returnWaiting releases the prefetched messages if one has waited for a handler this long, so that other consumers
// can have them. It releases all, and pauses until they are back in the queue, so that none overtakes another.
func (k *consumer) returnWaiting(timeout time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	var (
		waiting []*heldMessage
		overdue bool
	)
	for _, h := range k.held {
		if h.waiting && !h.leaseLost {
			waiting, overdue = append(waiting, h), overdue || time.Since(h.received) >= timeout
		}
	}
	if !overdue {
		return
	}
	for _, h := range waiting {
		h.waiting, h.leaseLost, h.returned = false, true, true // setting lost also stops a worker that is about to handle the message
		k.blockKey(h)
	}
	k.pendingReleases += len(waiting)
	k.lanes.drop(func(h *heldMessage) bool { return h.returned })
	k.outbox = append(k.outbox, settlement{held: waiting, release: true})
}

// revoke handles messages whose leases were lost. They will be redelivered, so in a FIFO queue it releases the messages
// waiting behind them. The caller holds mu.
func (k *consumer) revoke(receipts []string) {
	type lane struct{ delivery, key string }
	broken := map[lane]bool{}
	for _, receipt := range receipts {
		if h := k.held[receipt]; h != nil && !h.leaseLost {
			k.cancelLost(h)
			k.blockKey(h)
			broken[lane{deliveryOf(h), h.delivery.RoutingKey}] = k.fifo
		}
	}
	if len(broken) == 0 {
		return
	}
	for _, h := range k.lanes.drop(func(h *heldMessage) bool { return h.leaseLost || broken[lane{deliveryOf(h), h.delivery.RoutingKey}] }) {
		if h.waiting = false; h.leaseLost {
			k.forget(h)
		} else {
			k.outbox = append(k.outbox, settlement{held: []*heldMessage{h}, release: true})
		}
	}
	signal(k.changed)
}

// blockKey marks the routing key of a FIFO message that will be redelivered as failed. A delivery can span several
// frames, and messages with that key in its later frames must not overtake this one. The caller holds mu.
func (k *consumer) blockKey(h *heldMessage) {
	if k.fifo && deliveryOf(h) == k.delivery {
		k.failedKeys[h.delivery.RoutingKey] = true
	}
}
