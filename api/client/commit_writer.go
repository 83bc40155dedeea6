package client

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	// shutdownDrainTimeout is the timeout for outstanding responses at shutdown.
	shutdownDrainTimeout = 5 * time.Second
	// commitRetryDelay is the delay before retrying a commit that failed on the server.
	commitRetryDelay = 500 * time.Millisecond
	// minAckInterval is the minimum interval between acks that are sent at once, so that a busy subscription sends one ack
	// for many messages.
	minAckInterval = 5 * time.Millisecond
	// idleTimerDuration is the duration given to an idle timer.
	idleTimerDuration = time.Hour
)

// offsetsByLease maps each partition lease of a consumer group to an offset. Without a group, the only key is the zero lease.
type offsetsByLease = map[domain.Lease]domain.Offset

// commitWriter writes the acks and commits of a subscription to one connection. New commits gather
// while earlier ones wait for a response.
type commitWriter struct {
	subscription *subscription
	sock         *socket
	disconnected chan struct{} // closed when the connection has ended
	autoCommit   bool          // auto-commit: acks count as commits, so only the final commit needs a frame
	holdsKeys    bool          // the broker may be waiting for an ack before it goes on

	// The subscription's mu protects these fields.
	nextReceiveOffset   domain.Offset  // offset after the last message received on this connection
	pendingFrames       []any          // frames to write
	unconfirmed         offsetsByLease // commits that wait for a response
	committed           offsetsByLease
	acked               offsetsByLease // last acked offset of each lease
	ackedAt             time.Time
	handledAtLastCommit int       // number of handled messages at the last commit
	lastCommitAt        time.Time // time of the last commit
	mustRetry           bool      // a rejected commit must be retried
	retryAt             time.Time // earliest time of the retry
}

func newCommitWriter(s *subscription, sock *socket, frame *api.SubscribedFrame) *commitWriter {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &commitWriter{
		subscription: s, sock: sock, disconnected: make(chan struct{}), holdsKeys: frame.HoldKeys, nextReceiveOffset: frame.Next, lastCommitAt: time.Now(),
		unconfirmed: offsetsByLease{}, committed: offsetsByLease{}, acked: offsetsByLease{}, handledAtLastCommit: s.handledCount,
	}
	s.handledAtLastAck = s.handledCount
	// Messages that come again take room in the window too, although no handler gets them.
	s.acksAtOnce = !s.inGroup && s.nextReceiveOffset-frame.Next > domain.Offset(s.config.Window/2)
	// At a held message, the broker waits for the commit of the earlier ones, so that must not wait for further messages.
	leavesTiming := frame.HoldKeys || s.config.CommitEvery == 0 && s.config.CommitInterval == 0
	if p.autoCommit = s.commitsEnabled() && leavesTiming; p.autoCommit {
		p.pendingFrames = append(p.pendingFrames, api.AutoCommitFrame{Type: api.FrameAutoCommit})
	}
	if frame.Point != "" {
		p.pendingFrames = append(p.pendingFrames, api.AcceptErasedFrame{Type: api.FrameAcceptErased})
	}
	if frame.Tries && s.config.ReportFailures {
		p.pendingFrames = append(p.pendingFrames, api.AcceptTryFrame{Type: api.FrameAcceptTry, Had: slices.Sorted(maps.Keys(s.hadPartitions))})
	}
	if !s.inGroup {
		// Treat everything before the offset at which this connection starts as already acked and committed.
		p.committed[domain.Lease{}] = frame.Next
		p.acked[domain.Lease{}] = frame.Next
	}
	return p
}

// run writes frames until the connection has ended. When the subscription stops, run writes
// the last commits and then closes the connection.
func (p *commitWriter) run(running context.Context) {
	timer := time.NewTimer(idleTimerDuration)
	defer timer.Stop()
	var (
		ending   = running.Done()
		idle     <-chan struct{}
		deadline <-chan time.Time
		last     bool
	)
	for {
		frame, wait := p.nextFrame(last)
		if frame != nil {
			if err := p.sock.write(frame); err != nil {
				p.sock.closeNow() // the reading goroutine reports the error
				return
			}
			continue
		}
		if last && p.allConfirmed() {
			p.sock.close()
			return
		}
		timer.Reset(wait)
		select {
		case <-p.disconnected:
			return
		case <-p.subscription.wakeWriter:
		case <-timer.C:
		case <-ending:
			ending = nil
			idle = p.subscription.handlersDone
		case <-idle:
			idle = nil
			last = true
			deadline = time.After(shutdownDrainTimeout)
		case <-deadline:
			p.sock.closeNow()
			return
		}
	}
}

// nextFrame returns the next frame, or how long to wait for one.
func (p *commitWriter) nextFrame(last bool) (frame any, wait time.Duration) {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	wait = idleTimerDuration
	p.pendingFrames = p.subscription.appendHandovers(p.pendingFrames)
	ack := p.subscription.isAckDue()
	if (p.autoCommit || p.subscription.acksAtOnce) && !last {
		awaited := p.holdsKeys && len(p.subscription.entries) == 0
		if rest := minAckInterval - time.Since(p.ackedAt); rest > 0 && !awaited {
			wait = rest
		} else {
			ack = true
		}
	}
	if (!p.autoCommit || last) && len(p.pendingFrames) == 0 {
		wait = min(wait, p.queueDueCommits(last))
	}
	if len(p.pendingFrames) == 0 && ack {
		for by, next := range p.handledOffsetsBeyond(p.acked) {
			p.acked[by] = next
			p.ackedAt = time.Now()
			p.pendingFrames = append(p.pendingFrames, api.AckFrame{Type: api.FrameAck, Lease: by, Offset: next - 1})
		}
		p.subscription.handledAtLastAck = p.subscription.handledCount
	}
	if len(p.pendingFrames) == 0 {
		return nil, wait
	}
	frame, p.pendingFrames = p.pendingFrames[0], p.pendingFrames[1:]
	return frame, 0
}

// queueDueCommits queues frames for the offset commits that are due, unless earlier commits still await a response. It returns
// how long to wait before trying again.
func (p *commitWriter) queueDueCommits(last bool) (wait time.Duration) {
	if !p.subscription.commitsEnabled() || len(p.unconfirmed) > 0 {
		return idleTimerDuration
	}
	for by, next := range p.handledOffsetsBeyond(p.committed) {
		if wait = p.untilNextCommit(last); wait > 0 {
			return wait
		}
		p.unconfirmed[by] = next
		p.acked[by] = next
		p.pendingFrames = append(p.pendingFrames, api.CommitFrame{Type: api.FrameCommit, Lease: by, Offset: next - 1, Epoch: p.subscription.epoch})
	}
	if len(p.unconfirmed) > 0 {
		p.handledAtLastCommit = p.subscription.handledCount
		p.subscription.handledAtLastAck = p.subscription.handledCount
		p.lastCommitAt = time.Now()
		p.mustRetry = false
	}
	return idleTimerDuration
}

// handledOffsetsBeyond yields each partition lease whose handled messages extend past its offset in the given map, together with the
// offset that follows those messages.
func (p *commitWriter) handledOffsetsBeyond(others offsetsByLease) iter.Seq2[domain.Lease, domain.Offset] {
	return func(yield func(domain.Lease, domain.Offset) bool) {
		for by, next := range p.subscription.handledBelow {
			if !p.subscription.inGroup {
				next = min(next, p.nextReceiveOffset)
			}
			if next > others[by] && !yield(by, next) {
				return
			}
		}
	}
}

// untilNextCommit returns the time until the next offset commit should be sent.
func (p *commitWriter) untilNextCommit(last bool) time.Duration {
	config := &p.subscription.config
	refused := time.Until(p.retryAt)
	switch {
	case last, p.mustRetry, config.CommitEvery > 0 && p.subscription.handledCount-p.handledAtLastCommit >= config.CommitEvery:
		return refused
	case config.CommitInterval != 0:
		return max(refused, time.Until(p.lastCommitAt.Add(config.CommitInterval)))
	default:
		return idleTimerDuration
	}
}

// allConfirmed reports whether the server has responded to all commits.
func (p *commitWriter) allConfirmed() bool {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	if !p.subscription.commitsEnabled() {
		return true
	}
	for range p.handledOffsetsBeyond(p.committed) {
		return false
	}
	return len(p.unconfirmed) == 0
}

// setNextReceiveOffset records the offset that follows a received frame.
func (p *commitWriter) setNextReceiveOffset(next domain.Offset) {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	if p.subscription.handledBelow[domain.Lease{}] > p.nextReceiveOffset { // these messages were handled before a reconnect, so they can be committed now
		notifyNonBlocking(p.subscription.wakeWriter)
	}
	p.nextReceiveOffset = next
}

// ackAtOnce handles the broker's notice that it waits for an ack: large messages have filled the window, or a try begins.
func (p *commitWriter) ackAtOnce() {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	p.subscription.acksAtOnce = true
	notifyNonBlocking(p.subscription.wakeWriter)
}

// onCommitted handles the response to a commit.
func (p *commitWriter) onCommitted(by domain.Lease, offset domain.Offset, err error) {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	next, ok := p.unconfirmed[by]
	if !ok || next-1 != offset {
		return
	}
	delete(p.unconfirmed, by)
	if err == nil {
		p.committed[by] = next
		p.subscription.committedOffset = next
	} else {
		p.mustRetry = true
		p.retryAt = time.Now().Add(commitRetryDelay)
	}
	notifyNonBlocking(p.subscription.wakeWriter)
}

// onRefused handles a refused commit. It returns an error if the commit would fail each time.
func (p *commitWriter) onRefused(by domain.Lease, offset domain.Offset, problem *api.Problem) error {
	switch code := problem.Code; {
	case code == domain.CommitBehind, // the replication point is already at a later offset
		code == domain.PointTaken && by != domain.Lease{}: // another member has the partition
		p.onCommitted(by, offset, nil)
		return nil
	case code.Temporary(), code == domain.ShuttingDown, code == domain.Internal,
		code == domain.PointMoved, code == domain.PointTaken: // the server closes the connection next
		p.onCommitted(by, offset, problem)
		return nil
	default:
		return &permanentError{problem}
	}
}
