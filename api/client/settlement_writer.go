package client

import (
	"context"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	// maxReceipts is the maximum number of receipts per frame.
	maxReceipts = 500
	// maxUnconfirmed is the maximum number of settlements that await a response.
	maxUnconfirmed = 8
	// settleRetryDelay is the delay before retrying a settlement that failed on the server.
	settleRetryDelay = 250 * time.Millisecond
)

// settlementWriter writes to one connection of a consumer: it settles the messages that handlers have
// finished, and extends the leases of the others. New acks gather while earlier ones wait
// for a response.
type settlementWriter struct {
	consumer            *consumer
	sock                *socket
	session             int
	lease               time.Duration
	supportsFlowControl bool          // the server accepts FlowFrames, which pause and resume deliveries
	snooze              bool          // the server accepts a delay in a release
	stacks              bool          // the server accepts a stack trace in a nack
	disconnected        chan struct{} // closed when the connection has ended

	// The consumer's mu protects these fields.
	lastFrameID int64                // id of the last frame
	unconfirmed map[int64]settlement // waiting for a response, by frame id
	extensions  map[int64]extension  // waiting for a response, by frame id
	notBefore   time.Time            // earliest retry of a rejected settlement
	paused      *bool                // last state requested: true to pause deliveries, false to resume; nil if none yet
}

// extension is a pending request to extend leases, with their earliest expiry if the server grants it.
type extension struct {
	held  []*heldMessage
	until time.Time
}

func newSettlementWriter(k *consumer, sock *socket, session int, lease time.Duration) *settlementWriter {
	return &settlementWriter{
		consumer: k, sock: sock, session: session, lease: positiveOr(lease, 30*time.Second),
		disconnected: make(chan struct{}), unconfirmed: map[int64]settlement{}, extensions: map[int64]extension{},
	}
}

// run writes frames until the connection has ended. When the consumer stops, run writes the
// last settlements and then closes the connection.
func (c *settlementWriter) run(running context.Context) {
	renew := time.NewTicker(max(c.lease/6, time.Millisecond))
	defer renew.Stop()
	again := time.NewTimer(idleTimerDuration)
	defer again.Stop()
	var (
		ending   = running.Done()
		idle     <-chan struct{}
		deadline <-chan time.Time
		last     bool
	)
	// An empty WorkingFrame tells the server to start the processing timeout only when a handler starts. Then extend
	// the leases of messages carried over from the previous connection.
	if c.supportsFlowControl && c.sock.write(api.WorkingFrame{Type: api.FrameWorking}) != nil || !c.extend() {
		c.sock.drop()
		return
	}
	for {
		if c.consumer.mustExtendNow.Swap(false) && !c.extend() || !c.write() {
			c.sock.drop() // the reading goroutine reports the error
			return
		}
		if last && c.allConfirmed() {
			c.sock.close()
			return
		}
		again.Reset(c.wait())
		select {
		case <-c.disconnected:
			return
		case <-c.consumer.changed:
		case <-again.C:
		case <-renew.C:
			if c.supportsFlowControl {
				c.consumer.returnWaiting(c.lease)
			}
			if !c.extend() {
				c.sock.drop()
				return
			}
		case <-ending:
			ending, idle = nil, c.consumer.handlersDone
		case <-idle:
			idle, last, deadline = nil, true, time.After(settleTimeout)
		case <-deadline:
			c.sock.drop()
			return
		}
	}
}

// write sends the waiting settlements.
func (c *settlementWriter) write() bool {
	for {
		frame := c.next()
		if frame == nil {
			return true
		}
		if err := c.sock.write(frame); err != nil {
			return false
		}
	}
}

// next returns the next frame. One frame has all waiting acks.
func (c *settlementWriter) next() any {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	if frame := c.flowFrame(); frame != nil {
		return frame
	}
	if len(c.unconfirmed) >= maxUnconfirmed || len(c.consumer.outbox) == 0 || time.Now().Before(c.notBefore) {
		return nil
	}
	s := c.gather()
	if s.delay > 0 && !c.snooze {
		s = s.asRetry()
	}
	c.lastFrameID++
	c.unconfirmed[c.lastFrameID] = s
	switch {
	case s.nack != nil:
		frame := *s.nack
		frame.ID, frame.Receipts = c.lastFrameID, s.receipts()
		if !c.stacks {
			frame.Stack = ""
		}
		return frame
	case s.release:
		return api.SettleFrame{Type: api.FrameRelease, ID: c.lastFrameID, Receipts: s.receipts(), Delay: api.Duration(s.delay)}
	default:
		return api.SettleFrame{Type: api.FrameAck, ID: c.lastFrameID, Receipts: s.receipts()}
	}
}

// gather takes the first settlement from the outbox, together with later ones of the same kind, until the frame is
// full. The caller holds mu.
func (c *settlementWriter) gather() settlement {
	first := c.consumer.outbox[0]
	if first.nack != nil {
		c.consumer.outbox = c.consumer.outbox[1:]
		return first
	}
	all := settlement{release: first.release, delay: first.delay}
	rest := make([]settlement, 0, len(c.consumer.outbox))
	for _, s := range c.consumer.outbox {
		room := maxReceipts - len(all.held)
		if s.nack != nil || s.release != all.release || s.delay != all.delay || room == 0 {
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
	c.consumer.outbox = rest
	return all
}

// extend renews leases after a third of their time. So there are two more chances if a
// frame is lost or the server is late.
func (c *settlementWriter) extend() bool {
	for part := range slices.Chunk(c.consumer.takeDueForRenewal(c.session, c.lease/3), maxReceipts) {
		c.consumer.mu.Lock()
		c.lastFrameID++
		id := c.lastFrameID
		c.extensions[id] = extension{part, time.Now().Add(c.lease)}
		c.consumer.mu.Unlock()
		if err := c.sock.write(api.ExtendFrame{Type: api.FrameExtend, ID: id, Receipts: settlement{held: part}.receipts()}); err != nil {
			return false
		}
	}
	return true
}

// wait returns the pause before a refused settlement is repeated.
func (c *settlementWriter) wait() time.Duration {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	if len(c.consumer.outbox) == 0 || len(c.unconfirmed) >= maxUnconfirmed {
		return idleTimerDuration
	}
	return max(time.Until(c.notBefore), time.Millisecond)
}

// allConfirmed reports whether the server has responded to all settlements.
func (c *settlementWriter) allConfirmed() bool {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	return len(c.consumer.outbox) == 0 && len(c.unconfirmed) == 0
}

// onSettled handles the response to a settlement or an extension.
func (c *settlementWriter) onSettled(frame api.SettledFrame) {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	s, settling := c.unconfirmed[frame.ID]
	delete(c.unconfirmed, frame.ID)
	c.consumer.handleRejected(frame.Failed, settling)
	if e, ok := c.extensions[frame.ID]; ok {
		delete(c.extensions, frame.ID)
		for _, h := range e.held { // messages whose lease extension failed were already marked as lost
			h.leaseDeadline.Store(e.until.UnixNano())
		}
		c.consumer.lanes.wake()
	}
	for _, h := range s.held {
		c.consumer.forget(h)
	}
	signal(c.consumer.changed)
}

// onRefused handles a settlement that the server refused. After a temporary error, the client
// repeats the settlement.
func (c *settlementWriter) onRefused(id int64, problem *api.Problem) {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	s, settling := c.unconfirmed[id]
	delete(c.unconfirmed, id)
	delete(c.extensions, id)
	if !settling {
		return // a lease extension failed; the next tick retries it
	}
	switch code := problem.Code; {
	case code.Temporary(), code == domain.ShuttingDown, code == domain.Internal:
		c.notBefore = time.Now().Add(settleRetryDelay)
		c.consumer.outbox = append(c.consumer.outbox, s)
	case s.delay > 0: // resend a rejected snooze as a delayed nack; the next case handles a rejection of that
		c.consumer.outbox = append(c.consumer.outbox, s.asRetry())
	case s.nack != nil && (s.nack.Action != "retry" || s.nack.Delay != nil): // the handler's NackError is invalid
		s.nack.Action, s.nack.Delay, s.nack.Reason = "retry", nil, s.nack.Reason+" ("+problem.Error()+")"
		c.consumer.outbox = append(c.consumer.outbox, s)
	default:
		c.consumer.config.Logger.Warn("the server refused a settlement: the messages come again",
			"queue", c.consumer.queue, "receipts", s.receipts(), "problem", problem.Error())
		for _, h := range s.held {
			c.consumer.forget(h)
		}
	}
	signal(c.consumer.changed)
}

// abandon keeps the unconfirmed acks for the next connection.
func (c *settlementWriter) abandon() {
	c.consumer.mu.Lock()
	defer c.consumer.mu.Unlock()
	for _, s := range c.unconfirmed {
		if s.ack() {
			c.consumer.outbox = append(c.consumer.outbox, s)
			continue
		}
		for _, h := range s.held {
			c.consumer.forget(h)
		}
	}
}
