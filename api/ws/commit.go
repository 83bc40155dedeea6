package ws

import (
	"context"
	"sync"

	"leat/api"
	"leat/eventstore/domain"
)

// offsetCommitter commits the offsets of a subscription. Commits for a lease that arrive during a running commit are
// coalesced, since the last one covers the others.
type offsetCommitter struct {
	mu             sync.Mutex
	pendingByLease map[domain.Lease][]domain.StreamPosition // queued commits by lease; an entry exists while its commit goroutine runs
}

// maxPendingCommits limits the queued offset commits per lease. Beyond the limit, a new commit replaces the last queued one if
// it makes that one redundant.
const maxPendingCommits = 1000

// add queues an offset commit. It never blocks, because the goroutine that reads frames must also read pongs.
func (c *offsetCommitter) add(ctx context.Context, s *session, to api.Subscription, by domain.Lease, p domain.StreamPosition) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting, working := c.pendingByLease[by]
	if n := len(waiting); n < maxPendingCommits {
		waiting = append(waiting, p)
	} else if supersedesCommit(p, waiting[n-1]) {
		waiting[n-1] = p
	} else {
		return domain.NewError(domain.InvalidRequest, "%d commits wait already, and this one does not include the last of them.", n)
	}
	if c.pendingByLease == nil {
		c.pendingByLease = map[domain.Lease][]domain.StreamPosition{}
	}
	c.pendingByLease[by] = waiting
	if !working {
		s.goroutines.Go(func() { c.commitLoop(ctx, s, to, by) })
	}
	return nil
}

// supersedesCommit reports whether a commit of p includes a commit of earlier.
func supersedesCommit(p, earlier domain.StreamPosition) bool {
	return p.Epoch == earlier.Epoch && p.Offset >= earlier.Offset
}

// commitLoop executes a lease's queued offset commits until none are left.
func (c *offsetCommitter) commitLoop(ctx context.Context, s *session, to api.Subscription, by domain.Lease) {
	for {
		run := c.takePending(by)
		if run == nil {
			return
		}
		if err := recoverPanic(func() error { return commitCoalesced(ctx, s, to, by, run) }); err != nil {
			s.end(err)
			return
		}
	}
}

// takePending dequeues the longest prefix of a lease's queued commits in which each supersedes the previous one, so that they
// can be coalesced.
func (c *offsetCommitter) takePending(by domain.Lease) []domain.StreamPosition {
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting := c.pendingByLease[by]
	if len(waiting) == 0 {
		delete(c.pendingByLease, by)
		return nil
	}
	n := 1
	for n < len(waiting) && supersedesCommit(waiting[n], waiting[n-1]) {
		n++
	}
	c.pendingByLease[by] = waiting[n:]
	return waiting[:n:n]
}

// commitCoalesced coalesces a series of offset commits by committing only the last, which covers the others. If that is
// rejected, it tries the others one by one, so that the valid ones still take effect.
func commitCoalesced(ctx context.Context, s *session, to api.Subscription, by domain.Lease, run []domain.StreamPosition) error {
	last := run[len(run)-1]
	err := to.Commit(ctx, by, last)
	if err == nil {
		return s.send(ctx, api.CommittedFrame{Type: api.FrameCommitted, Lease: by, Offset: last.Offset})
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	for _, p := range run[:len(run)-1] {
		if err := commitCoalesced(ctx, s, to, by, []domain.StreamPosition{p}); err != nil {
			return err
		}
	}
	return sendOffsetRejection(ctx, s, by, last.Offset, err)
}
