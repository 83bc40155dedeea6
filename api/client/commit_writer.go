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
	// commitAgain is the delay before retrying a commit that failed on the server.
	commitAgain = 500 * time.Millisecond
	// A busy subscription commits when the wall clock passes a multiple of commitTick. So the commits of many
	// subscriptions reach the server together, and share a transaction.
	commitTick = 25 * time.Millisecond
	// ackGap is the minimum interval between acks in auto-commit mode, so that a busy subscription sends one ack for
	// many messages.
	ackGap = 5 * time.Millisecond
	// longTime is the duration given to an idle timer.
	longTime = time.Hour
)

// offsets maps each partition lease of a consumer group to an offset. Without a group, the only key is the zero lease.
type offsets = map[domain.Lease]domain.Offset

// commitWriter writes the acks and commits of a subscription to one connection. New commits gather
// while earlier ones wait for a response.
type commitWriter struct {
	s    *subscription
	sock *socket
	gone chan struct{} // closed when the connection has ended
	auto bool          // auto-commit: acks count as commits, so only the final commit needs a frame

	// The subscription's mu protects these fields.
	seen        domain.Offset // offset after the last message received on this connection
	frames      []any         // frames to write
	unconfirmed offsets       // commits that wait for a response
	committed   offsets
	acked       offsets // last acked offset of each lease
	ackedAt     time.Time
	settled     int       // number of handled messages at the last commit
	at          time.Time // time of the last commit
	busy        bool      // the last commit covered several messages
	mustRetry   bool      // a rejected commit must be retried
	notBefore   time.Time // earliest time of the retry
}

func newCommitWriter(s *subscription, sock *socket, frame *api.SubscribedFrame) *commitWriter {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &commitWriter{
		s: s, sock: sock, gone: make(chan struct{}), seen: frame.Next, at: time.Now(),
		unconfirmed: offsets{}, committed: offsets{}, acked: offsets{}, settled: s.handled,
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
	timer := time.NewTimer(longTime)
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
		case <-p.gone:
			return
		case <-p.s.changed:
		case <-timer.C:
		case <-ending:
			ending, idle = nil, p.s.idle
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
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	wait = longTime
	p.frames = p.s.appendHandovers(p.frames)
	ack := p.s.owesAck()
	if p.auto && !last {
		if rest := ackGap - time.Since(p.ackedAt); rest > 0 {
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
		p.s.reportedCount = p.s.handled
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
	if !p.s.commits() || len(p.unconfirmed) > 0 {
		return longTime
	}
	for by, next := range p.uncommitted(p.committed) {
		if wait = p.due(last); wait > 0 {
			return wait
		}
		p.unconfirmed[by], p.acked[by] = next, next
		p.frames = append(p.frames, api.CommitFrame{Type: api.FrameCommit, Lease: by, Offset: next - 1, Epoch: p.s.epoch})
	}
	if len(p.unconfirmed) > 0 {
		p.busy = p.s.handled-p.settled > 1
		p.settled, p.s.reportedCount, p.at, p.mustRetry = p.s.handled, p.s.handled, time.Now(), false
	}
	return longTime
}

// uncommitted yields each partition lease whose handled messages extend past its offset in the given map, together with the
// offset that follows those messages.
func (p *commitWriter) uncommitted(others offsets) iter.Seq2[domain.Lease, domain.Offset] {
	return func(yield func(domain.Lease, domain.Offset) bool) {
		for by, next := range p.s.done {
			if !p.s.group {
				next = min(next, p.seen)
			}
			if next > others[by] && !yield(by, next) {
				return
			}
		}
	}
}

// due returns the time until the next offset commit should be sent.
func (p *commitWriter) due(last bool) time.Duration {
	config := &p.s.config
	refused := time.Until(p.notBefore)
	switch {
	case last, p.mustRetry, config.CommitEvery > 0 && p.s.handled-p.settled >= config.CommitEvery:
		return refused
	case config.CommitInterval != 0:
		return max(refused, time.Until(p.at.Add(config.CommitInterval)))
	case config.CommitEvery != 0:
		return longTime
	case p.busy:
		untilTick := commitTick - p.at.Sub(p.at.Truncate(commitTick))
		return max(refused, time.Until(p.at.Add(untilTick))) // unlike Truncate, Add keeps the monotonic clock reading
	default:
		return refused
	}
}

// allConfirmed reports whether the server has responded to all commits.
func (p *commitWriter) allConfirmed() bool {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if !p.s.commits() {
		return true
	}
	for range p.uncommitted(p.committed) {
		return false
	}
	return len(p.unconfirmed) == 0
}

// noteReceived records the offset that follows a received frame.
func (p *commitWriter) noteReceived(next domain.Offset) {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if p.s.done[domain.Lease{}] > p.seen { // these messages were handled before a reconnect, so they can be committed now
		signal(p.s.changed)
	}
	p.seen = next
}

// done handles the response to a commit.
func (p *commitWriter) done(by domain.Lease, offset domain.Offset, err error) {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	next, ok := p.unconfirmed[by]
	if !ok || next-1 != offset {
		return
	}
	delete(p.unconfirmed, by)
	if err == nil {
		p.committed[by] = next
		p.s.confirmed = next
	} else {
		p.mustRetry, p.notBefore = true, time.Now().Add(commitAgain)
	}
	signal(p.s.changed)
}

// refused handles a refused commit. It returns an error if the commit would fail each time.
func (p *commitWriter) refused(by domain.Lease, offset domain.Offset, problem *api.Problem) error {
	switch code := problem.Code; {
	case code == domain.CommitBehind, // the replication point is already at a later offset
		code == domain.PointTaken && by != domain.Lease{}: // another member has the partition
		p.done(by, offset, nil)
		return nil
	case code.Temporary(), code == domain.ShuttingDown, code == domain.Internal,
		code == domain.PointMoved, code == domain.PointTaken: // the server closes the connection next
		p.done(by, offset, problem)
		return nil
	default:
		return &finalError{problem}
	}
}
