package client

import (
	"sync/atomic"
	"time"

	"leat/api"
)

// handlerStallThreshold is how long all handlers have to be busy before the consumer pauses its deliveries. Handlers that
// return sooner benefit from prefetching.
const handlerStallThreshold = 100 * time.Millisecond

// stallDetector notices when all handlers of a consumer are busy, and none returns.
type stallDetector struct {
	handlerCount int32
	wakeWriter   chan struct{}
	timer        *time.Timer
	busyHandlers atomic.Int32
	timerFired   atomic.Bool // all handlers were busy until the stall timer fired, and none has returned since
}

func newStallDetector(handlers int, changed chan struct{}) *stallDetector {
	s := &stallDetector{handlerCount: int32(handlers), wakeWriter: changed}
	s.timer = time.AfterFunc(idleTimerDuration, func() {
		s.timerFired.Store(true)
		notifyNonBlocking(changed)
	})
	s.timer.Stop()
	return s
}

func (s *stallDetector) handlerStarted() {
	if s.busyHandlers.Add(1) == s.handlerCount {
		s.timerFired.Store(false)
		s.timer.Reset(handlerStallThreshold)
	}
}

func (s *stallDetector) handlerReturned() {
	s.busyHandlers.Add(-1)
	if s.timerFired.Swap(false) {
		notifyNonBlocking(s.wakeWriter)
	}
}

func (s *stallDetector) stalled() bool {
	return s.timerFired.Load() && s.busyHandlers.Load() == s.handlerCount
}

// flowControlFrame returns the frame that pauses or resumes deliveries, or nil if the server is up to date. The caller holds
// mu.
func (c *settlementWriter) flowControlFrame() any {
	paused := c.consumer.stallDetector.stalled() || c.consumer.pendingReleases > 0 || c.consumer.draining
	if c.requestedPause != nil && *c.requestedPause == paused {
		return nil
	}
	c.requestedPause = new(paused)
	return api.FlowFrame{Type: api.FrameFlow, Paused: paused}
}

// drain pauses deliveries for good, and releases the messages that no handler has started, so that they do not have to wait
// for the running handlers.
func (k *consumer) drain() {
	k.mu.Lock()
	k.draining = true
	k.mu.Unlock()
	k.releaseStalePrefetched(0)
}

// releaseForPause releases the messages that no handler has started, because their queue is paused.
func (k *consumer) releaseForPause() {
	k.releaseStalePrefetched(0)
	close(*k.nextPause.Swap(new(make(chan struct{}))))
	notifyNonBlocking(k.wakeWriter)
}

// releaseStalePrefetched releases the prefetched messages if one has waited for a handler this long, so that other consumers
// can have them. It releases all, and pauses until they are back in the queue, so that none overtakes another.
func (k *consumer) releaseStalePrefetched(timeout time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	var (
		waiting []*heldMessage
		overdue bool
	)
	for _, h := range k.heldByReceipt {
		if h.awaitingHandler && !h.leaseLost {
			waiting = append(waiting, h)
			overdue = overdue || time.Since(h.receivedAt) >= timeout
		}
	}
	if !overdue {
		return
	}
	for _, h := range waiting {
		h.awaitingHandler = false
		h.leaseLost = true // this also stops a worker that is about to handle the message
		h.releasedAsStale = true
		k.markKeyFailed(h)
	}
	k.pendingReleases += len(waiting)
	k.dispatchQueue.drop(func(h *heldMessage) bool { return h.releasedAsStale })
	k.unsentSettlements = append(k.unsentSettlements, settlement{held: waiting, isRelease: true})
}

// handleLostLeases handles messages whose leases were lost. They will be redelivered, so in a FIFO queue it releases the messages
// waiting behind them. The caller holds mu.
func (k *consumer) handleLostLeases(receipts []string) {
	type lane struct{ delivery, key string }
	broken := map[lane]bool{}
	for _, receipt := range receipts {
		if h := k.heldByReceipt[receipt]; h != nil && !h.leaseLost {
			k.cancelOnLeaseLost(h)
			k.markKeyFailed(h)
			broken[lane{deliveryIDOf(h), h.delivery.RoutingKey}] = k.fifo
		}
	}
	if len(broken) == 0 {
		return
	}
	for _, h := range k.dispatchQueue.drop(func(h *heldMessage) bool { return h.leaseLost || broken[lane{deliveryIDOf(h), h.delivery.RoutingKey}] }) {
		h.awaitingHandler = false
		if h.leaseLost {
			k.removeHeld(h)
		} else {
			k.unsentSettlements = append(k.unsentSettlements, settlement{held: []*heldMessage{h}, isRelease: true})
		}
	}
	notifyNonBlocking(k.wakeWriter)
}

// markKeyFailed marks the routing key of a FIFO message that will be redelivered as failed. A delivery can span several
// frames, and messages with that key in its later frames must not overtake this one. The caller holds mu.
func (k *consumer) markKeyFailed(h *heldMessage) {
	if k.fifo && deliveryIDOf(h) == k.lastDeliveryID {
		k.failedKeys[h.delivery.RoutingKey] = true
	}
}
