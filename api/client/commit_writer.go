package client

import (
	"context"
	"iter"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	// settleTimeout is the timeout for outstanding responses at shutdown.
	settleTimeout = 5 * time.Second
	// commitRetryDelay is the delay before retrying a commit that failed on the server.
	commitRetryDelay = 500 * time.Millisecond
	// A busy subscription commits when the wall clock passes a multiple of commitTick. So the commits of many
	// subscriptions reach the server together, and share a transaction.
	commitTick = 25 * time.Millisecond
	// minAckInterval is the minimum interval between acks in auto-commit mode, so that a busy subscription sends one ack for
	// many messages.
	minAckInterval = 5 * time.Millisecond
	// idleTimerDuration is the duration given to an idle timer.
	idleTimerDuration = time.Hour
)

// offsets maps each partition lease of a consumer group to an offset. Without a group, the only key is the zero lease.
type offsets = map[domain.Lease]domain.Offset

// commitWriter writes the acks and commits of a subscription to one connection. New commits gather
// while earlier ones wait for a response.
type commitWriter struct {
	subscription *subscription
	sock         *socket
	disconnected chan struct{} // closed when the connection has ended
	auto         bool          // auto-commit: acks count as commits, so only the final commit needs a frame

	// The subscription's mu protects these fields.
	receivedEnd         domain.Offset // offset after the last message received on this connection
	frames              []any         // frames to write
	unconfirmed         offsets       // commits that wait for a response
	committed           offsets
	acked               offsets // last acked offset of each lease
	ackedAt             time.Time
	handledAtLastCommit int       // number of handled messages at the last commit
	lastCommitAt        time.Time // time of the last commit
	busy                bool      // the last commit covered several messages
	mustRetry           bool      // a rejected commit must be retried
	notBefore           time.Time // earliest time of the retry
}

func newCommitWriter(s *subscription, sock *socket, frame *api.SubscribedFrame) *commitWriter {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &commitWriter{
		subscription: s, sock: sock, disconnected: make(chan struct{}), receivedEnd: frame.Next, lastCommitAt: time.Now(),
		unconfirmed: offsets{}, committed: offsets{}, acked: offsets{}, handledAtLastCommit: s.handled,
	}
	s.reportedCount = s.handled
	if p.auto = frame.AutoCommit && s.commits() && s.config.CommitEvery == 0 && s.config.CommitInterval == 0; p.auto {
		p.frames = append(p.frames, api.AutoCommitFrame{Type: api.FrameAutoCommit})
	}
	if !s.group {
		// Treat everything before the offset at which this connection starts as already acked and committed.
		p.committed[domain.Lease{}], p.acked[domain.Lease{}] = frame.Next, frame.Next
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
		frame, wait := p.write(last)
		if frame != nil {
			if err := p.sock.write(frame); err != nil {
				p.sock.drop() // the reading goroutine reports the error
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
		case <-p.subscription.changed:
		case <-timer.C:
		case <-ending:
			ending, idle = nil, p.subscription.handlersDone
		case <-idle:
			idle, last, deadline = nil, true, time.After(settleTimeout)
		case <-deadline:
			p.sock.drop()
			return
		}
	}
}

// write returns the next frame, or how long to wait for one.
func (p *commitWriter) write(last bool) (frame any, wait time.Duration) {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	wait = idleTimerDuration
	p.frames = p.subscription.appendHandovers(p.frames)
	ack := p.subscription.owesAck()
	if p.auto && !last {
		if rest := minAckInterval - time.Since(p.ackedAt); rest > 0 {
			wait = rest
		} else {
			ack = true
		}
	} else if len(p.frames) == 0 {
		wait = p.commit(last)
	}
	if len(p.frames) == 0 && ack {
		for by, next := range p.uncommitted(p.acked) {
			p.acked[by], p.ackedAt = next, time.Now()
			p.frames = append(p.frames, api.AckFrame{Type: api.FrameAck, Lease: by, Offset: next - 1})
		}
		p.subscription.reportedCount = p.subscription.handled
	}
	if len(p.frames) == 0 {
		return nil, wait
	}
	frame, p.frames = p.frames[0], p.frames[1:]
	return frame, 0
}

// commit queues frames for the offset commits that are due, unless earlier commits still await a response. It returns
// how long to wait before trying again.
func (p *commitWriter) commit(last bool) (wait time.Duration) {
	if !p.subscription.commits() || len(p.unconfirmed) > 0 {
		return idleTimerDuration
	}
	for by, next := range p.uncommitted(p.committed) {
		if wait = p.untilNextCommit(last); wait > 0 {
			return wait
		}
		p.unconfirmed[by], p.acked[by] = next, next
		p.frames = append(p.frames, api.CommitFrame{Type: api.FrameCommit, Lease: by, Offset: next - 1, Epoch: p.subscription.epoch})
	}
	if len(p.unconfirmed) > 0 {
		p.busy = p.subscription.handled-p.handledAtLastCommit > 1
		p.handledAtLastCommit, p.subscription.reportedCount, p.lastCommitAt, p.mustRetry = p.subscription.handled, p.subscription.handled, time.Now(), false
	}
	return idleTimerDuration
}

// uncommitted yields each partition lease whose handled messages extend past its offset in the given map, together with the
// offset that follows those messages.
func (p *commitWriter) uncommitted(others offsets) iter.Seq2[domain.Lease, domain.Offset] {
	return func(yield func(domain.Lease, domain.Offset) bool) {
		for by, next := range p.subscription.handledBelow {
			if !p.subscription.group {
				next = min(next, p.receivedEnd)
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
	refused := time.Until(p.notBefore)
	switch {
	case last, p.mustRetry, config.CommitEvery > 0 && p.subscription.handled-p.handledAtLastCommit >= config.CommitEvery:
		return refused
	case config.CommitInterval != 0:
		return max(refused, time.Until(p.lastCommitAt.Add(config.CommitInterval)))
	case config.CommitEvery != 0:
		return idleTimerDuration
	case p.busy:
		untilTick := commitTick - p.lastCommitAt.Sub(p.lastCommitAt.Truncate(commitTick))
		return max(refused, time.Until(p.lastCommitAt.Add(untilTick))) // unlike Truncate, Add keeps the monotonic clock reading
	default:
		return refused
	}
}

// allConfirmed reports whether the server has responded to all commits.
func (p *commitWriter) allConfirmed() bool {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	if !p.subscription.commits() {
		return true
	}
	for range p.uncommitted(p.committed) {
		return false
	}
	return len(p.unconfirmed) == 0
}

// noteReceived records the offset that follows a received frame.
func (p *commitWriter) noteReceived(next domain.Offset) {
	p.subscription.mu.Lock()
	defer p.subscription.mu.Unlock()
	if p.subscription.handledBelow[domain.Lease{}] > p.receivedEnd { // these messages were handled before a reconnect, so they can be committed now
		signal(p.subscription.changed)
	}
	p.receivedEnd = next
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
		p.subscription.confirmed = next
	} else {
		p.mustRetry, p.notBefore = true, time.Now().Add(commitRetryDelay)
	}
	signal(p.subscription.changed)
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
		return &finalError{problem}
	}
}
