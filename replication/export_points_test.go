package replication

import (
	"cmp"
	"context"
	"maps"

	"leat/eventstore/domain"
)

// pointStatements returns the statements for points.
func pointStatements() []string {
	return []string{
		declarePointSQL, findStreamSQL, resetPointSQL, pausePointSQL, deletePointSQL, commitPointsSQL,
		beginTrySQL, resumeAfterTrySQL, joinPointSQL, acquirePartitionsSQL, releasePartitionsSQL, readCursorsSQL, heartbeatSQL, idleLeaseTimeLeftSQL, acceptResetSQL, erasedOffsetsSQL, resetOvertakenSQL,
	}
}

// LeaveTimeout exports leaveTimeout.
const LeaveTimeout = leaveTimeout

// PartitionOf exports partitionOf.
var PartitionOf = partitionOf

// Member is a membership with a simple reader, which uses the leases from its last call of
// Next.
type Member struct {
	*membership
	by map[int]domain.Position
}

// Join exports join.
func (p *Points) Join(ctx context.Context, r domain.SubscribeRequest) (Member, error) {
	m, err := p.join(ctx, r)
	member := Member{m, map[int]domain.Position{}}
	if err == nil {
		member.Leases()
	}
	return member, err
}

// By returns a copy of the member that uses the given leases, which it held earlier.
func (m Member) By(leases map[int]domain.Position) Member { return Member{m.membership, leases} }

// Joined returns the member's number.
func (m Member) Joined() domain.Position { return m.memberNumber }

// Resumed reports whether the point existed before.
func (m Member) Resumed() bool { return m.pointExisted }

// Epoch returns the epoch of the stream.
func (m Member) Epoch() domain.Position { return m.epoch }

// Name returns the member's name.
func (m Member) Name() string { return m.memberName }

// Next returns the next offset of each partition. The reader gives up the partitions that
// the member has lost.
func (m Member) Next() (map[int]domain.Offset, error) {
	held, err := m.readableLeases()
	next := map[int]domain.Offset{}
	clear(m.by)
	for p, l := range held {
		next[p], m.by[p] = l.nextOffset, l.id
	}
	if err == nil {
		m.setLeasesInUse(held)
	}
	return next, err
}

// Leases returns the leases with which the member may read, by partition.
func (m Member) Leases() map[int]domain.Position {
	_, _ = m.Next() // there are no leases after the end of the membership
	return maps.Clone(m.by)
}

// Held returns the leases from the last call of Next.
func (m Member) Held() map[int]domain.Position { return maps.Clone(m.by) }

// IsAlive exports hasFreshLeases.
func (m Member) IsAlive() bool { return m.hasFreshLeases() }

// Changed exports changed.
func (m Member) Changed() <-chan struct{} { return m.changeSignal() }

// Commit commits several partitions at the same time. It returns the error of one of them,
// and the others are committed.
func (m Member) Commit(ctx context.Context, lasts map[int]domain.Offset) error {
	return m.CommitAt(ctx, 0, lasts)
}

// CommitAt commits offsets for several partitions concurrently, expecting the given stream epoch.
func (m Member) CommitAt(ctx context.Context, epoch domain.Position, lasts map[int]domain.Offset) error {
	errs := make(chan error, len(lasts))
	for p, last := range lasts {
		go func() {
			errs <- m.commit(ctx, p, cmp.Or(m.by[p], -1), domain.StreamPosition{Epoch: epoch, Offset: last})
		}()
	}
	var err error
	for range lasts {
		err = cmp.Or(err, <-errs)
	}
	return err
}

// Leave exports leave.
func (m Member) Leave() { m.leave() }

// Forget removes a member without a message to the database, as if its broker was killed.
func (m Member) Forget() {
	m.points.mu.Lock()
	defer m.points.mu.Unlock()
	delete(m.points.members, m.membership)
}

// Memberships returns the number of the broker's members.
func (p *Points) Memberships() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.members)
}

// Waiting returns how many commits wait for the next flush.
func (p *Points) Waiting() int {
	p.committer.mu.Lock()
	defer p.committer.mu.Unlock()
	return len(p.committer.queue)
}

// Crash ends a subscription as if its broker was killed: the member does not leave the
// group.
func (s *Subscription) Crash() {
	Member{membership: s.membership}.Forget()
	s.Close()
}

// Paused reports whether the subscription knows that its point is paused.
func Paused(s *Subscription) bool { return s.membership.currentPauseReason() != "" }

// Tend runs one iteration of Run's maintenance loop.
func (p *Points) Tend(ctx context.Context) error { return p.maintainLeases(ctx, true) }

// ServeWaiters exports flushForWaitersLoop.
func (p *Points) ServeWaiters(ctx context.Context) { p.flushForWaitersLoop(ctx) }
