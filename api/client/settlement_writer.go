package client

import (
	"context"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	// maxReceiptsPerFrame is the maximum number of receipts per frame.
	maxReceiptsPerFrame = 500
	// maxUnconfirmedSettlements is the maximum number of settlements that await a response. Each nack is a frame of its own.
	maxUnconfirmedSettlements = 64
	// maxUnconfirmedAcks is how many of them may be acks. Further acks gather for one frame.
	maxUnconfirmedAcks = 8
	// settleRetryDelay is the delay before retrying a settlement that failed on the server.
	settleRetryDelay = 250 * time.Millisecond
)

// settlementWriter writes to one connection of a consumer: it settles the messages that handlers have
// finished, and extends the leases of the others. New acks gather while earlier ones wait
// for a response.
type settlementWriter struct {
	consumer      *consumer
	sock          *socket
	session       int
	leaseDuration time.Duration
	disconnected  chan struct{} // closed when the connection has ended

	// The consumer's mu protects these fields.
	lastFrameID       int64                    // id of the last frame
	unconfirmed       map[int64]settlement     // waiting for a response, by frame id
	pendingExtensions map[int64]leaseExtension // waiting for a response, by frame id
	retryAt           time.Time                // earliest retry of a rejected settlement
	requestedPause    *bool                    // last state requested: true to pause deliveries, false to resume; nil if none yet
}

// leaseExtension is a pending request to extend leases, with their earliest expiry if the server grants it.
type leaseExtension struct {
	held        []*heldMessage
	newDeadline time.Time
}

func newSettlementWriter(k *consumer, sock *socket, session int, lease time.Duration) *settlementWriter {
	return &settlementWriter{
		consumer: k, sock: sock, session: session, leaseDuration: positiveOr(lease, 30*time.Second),
		disconnected: make(chan struct{}), unconfirmed: map[int64]settlement{}, pendingExtensions: map[int64]leaseExtension{},
	}
}

// run writes frames until the connection has ended. When the consumer stops, run writes the
// last settlements and then closes the connection.
func (c *settlementWriter) run(running context.Context) {
	renew := time.NewTicker(max(c.leaseDuration/6, time.Millisecond))
	defer renew.Stop()
	retryTimer := time.NewTimer(idleTimerDuration)
	defer retryTimer.Stop()
	var (
		ending   = running.Done()
		idle     <-chan struct{}
		deadline <-chan time.Time
		last     bool
	)
	// An empty WorkingFrame tells the server to start the processing timeout only when a handler starts. Then extend
	// the leases of messages carried over from the previous connection.
	if c.sock.write(api.WorkingFrame{Type: api.FrameWorking}) != nil || !c.extendLeases() {
		c.sock.closeNow()
		return
	}
	for {
		if c.consumer.mustExtendNow.Swap(false) && !c.extendLeases() || !c.writePendingFrames() {
			c.sock.closeNow() // the reading goroutine reports the error
			return
		}
		if last && c.allConfirmed() {
			c.sock.close()
			return
		}
		retryTimer.Reset(c.untilNextRetry())
		select {
		case <-c.disconnected:
			return
		case <-c.consumer.wakeWriter:
		case <-retryTimer.C:
		case <-renew.C:
			c.consumer.releaseStalePrefetched(c.leaseDuration)
			if !c.extendLeases() {
				c.sock.closeNow()
				return
			}
		case <-ending:
			ending = nil
			idle = c.consumer.handlersDone
			c.consumer.drain()
		case <-idle:
			idle = nil
			last = true
			deadline = time.After(shutdownDrainTimeout)
		case <-deadline:
			c.sock.closeNow()
			return
		}
	}
}

// writePendingFrames sends the waiting settlements.
func (c *settlementWriter) writePendingFrames() bool {
	for {
		frame := c.nextFrame()
		if frame == nil {
			return true
		}
		if err := c.sock.write(frame); err != nil {
			return false
		}
	}
}

// nextFrame returns the next frame. One frame has all waiting acks.
func (c *settlementWriter) nextFrame() any {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	if frame := c.flowControlFrame(); frame != nil {
		return frame
	}
	if !c.canSend() || time.Now().Before(c.retryAt) {
		return nil
	}
	s := c.takeSettlementBatch()
	c.lastFrameID++
	c.unconfirmed[c.lastFrameID] = s
	switch {
	case s.nack != nil:
		frame := *s.nack
		frame.ID = c.lastFrameID
		frame.Receipts = s.receipts()
		return frame
	case s.isRelease:
		return api.SettleFrame{Type: api.FrameRelease, ID: c.lastFrameID, Receipts: s.receipts(), Delay: api.Duration(s.snoozeDelay)}
	default:
		return api.SettleFrame{Type: api.FrameAck, ID: c.lastFrameID, Receipts: s.receipts()}
	}
}

// canSend reports whether the first settlement of the outbox may be sent. The caller holds mu.
func (c *settlementWriter) canSend() bool {
	if len(c.consumer.unsentSettlements) == 0 || len(c.unconfirmed) >= maxUnconfirmedSettlements {
		return false
	}
	next := c.consumer.unsentSettlements[0]
	acks := 0
	for _, s := range c.unconfirmed {
		if !s.isAck() {
			continue
		}
		if c.consumer.fifo && next.nack != nil && next.sharesKeyWith(s) {
			return false // if the nack overtook the ack, that would reset the failures that the key's circuit counts
		}
		acks++
	}
	return acks < maxUnconfirmedAcks || !next.isAck()
}

// takeSettlementBatch takes the first settlement from the outbox, together with later ones of the same kind, until the frame is
// full. The caller holds mu.
func (c *settlementWriter) takeSettlementBatch() settlement {
	first := c.consumer.unsentSettlements[0]
	if first.nack != nil {
		c.consumer.unsentSettlements = c.consumer.unsentSettlements[1:]
		return first
	}
	all := settlement{isRelease: first.isRelease, snoozeDelay: first.snoozeDelay}
	rest := make([]settlement, 0, len(c.consumer.unsentSettlements))
	for _, s := range c.consumer.unsentSettlements {
		room := maxReceiptsPerFrame - len(all.held)
		if s.nack != nil || s.isRelease != all.isRelease || s.snoozeDelay != all.snoozeDelay || room == 0 {
			rest = append(rest, s)
			continue
		}
		n := min(room, len(s.held))
		all.held = append(all.held, s.held[:n]...)
		if n < len(s.held) {
			s.held = s.held[n:]
			rest = append(rest, s)
		}
	}
	c.consumer.unsentSettlements = rest
	return all
}

// extendLeases renews leases after a third of their time. So there are two more chances if a
// frame is lost or the server is late.
func (c *settlementWriter) extendLeases() bool {
	for part := range slices.Chunk(c.consumer.takeDueForRenewal(c.session, c.leaseDuration/3), maxReceiptsPerFrame) {
		c.consumer.mu.Lock()
		c.lastFrameID++
		id := c.lastFrameID
		c.pendingExtensions[id] = leaseExtension{part, time.Now().Add(c.leaseDuration)}
		c.consumer.mu.Unlock()
		if err := c.sock.write(api.ExtendFrame{Type: api.FrameExtend, ID: id, Receipts: settlement{held: part}.receipts()}); err != nil {
			return false
		}
	}
	return true
}

// untilNextRetry returns the pause before a refused settlement is repeated.
func (c *settlementWriter) untilNextRetry() time.Duration {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	if !c.canSend() {
		return idleTimerDuration
	}
	return max(time.Until(c.retryAt), time.Millisecond)
}

// allConfirmed reports whether the server has responded to all settlements.
func (c *settlementWriter) allConfirmed() bool {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	return len(c.consumer.unsentSettlements) == 0 && len(c.unconfirmed) == 0
}

// onSettled handles the response to a settlement or an extension.
func (c *settlementWriter) onSettled(frame api.SettledFrame) {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	s, settling := c.unconfirmed[frame.ID]
	delete(c.unconfirmed, frame.ID)
	c.consumer.handleRejectedReceipts(frame.Failed, settling)
	if e, ok := c.pendingExtensions[frame.ID]; ok {
		delete(c.pendingExtensions, frame.ID)
		for _, h := range e.held { // messages whose lease extension failed were already marked as lost
			h.leaseDeadline.Store(e.newDeadline.UnixNano())
		}
		c.consumer.dispatchQueue.wake()
	}
	for _, h := range s.held {
		c.consumer.removeHeld(h)
	}
	notifyNonBlocking(c.consumer.wakeWriter)
}

// onRefused handles a settlement that the server refused. After a temporary error, the client
// repeats the settlement.
func (c *settlementWriter) onRefused(id int64, problem *api.Problem) {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	s, settling := c.unconfirmed[id]
	delete(c.unconfirmed, id)
	delete(c.pendingExtensions, id)
	if !settling {
		return // a lease extension failed; the next tick retries it
	}
	switch code := problem.Code; {
	case code.Temporary(), code == domain.ShuttingDown, code == domain.Internal:
		c.retryAt = time.Now().Add(settleRetryDelay)
		c.consumer.unsentSettlements = append(c.consumer.unsentSettlements, s)
	case s.snoozeDelay > 0: // resend a rejected snooze as a delayed nack; the next case handles a rejection of that
		c.consumer.unsentSettlements = append(c.consumer.unsentSettlements, s.snoozeAsRetry())
	case s.nack != nil && (s.nack.Action != "retry" || s.nack.Delay != nil): // the handler's NackError is invalid
		s.nack.Action = "retry"
		s.nack.Delay = nil
		s.nack.Reason = s.nack.Reason + " (" + problem.Error() + ")"
		c.consumer.unsentSettlements = append(c.consumer.unsentSettlements, s)
	default:
		c.consumer.config.Logger.Warn("the server refused a settlement: the messages may come again",
			"queue", c.consumer.queue, "receipts", s.receipts(), "problem", problem.Error())
		for _, h := range s.held {
			c.consumer.removeHeld(h)
		}
	}
	notifyNonBlocking(c.consumer.wakeWriter)
}

// requeueUnconfirmedAcks keeps the unconfirmed acks for the next connection.
func (c *settlementWriter) requeueUnconfirmedAcks() {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	for _, s := range c.unconfirmed {
		if s.isAck() {
			c.consumer.unsentSettlements = append(c.consumer.unsentSettlements, s)
			continue
		}
		for _, h := range s.held {
			c.consumer.removeHeld(h)
		}
	}
}
