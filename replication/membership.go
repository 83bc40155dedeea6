package replication

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// membership is a subscription's membership in a replication point. It holds partition leases until it ends or leaves.
type membership struct {
	points *Points

	stream     string
	point      string
	memberName string
	actor      string
	channel    domain.ChannelID
	epoch      domain.Position
	// partitionCount is the number of the point's partitions; 1 without a group.
	partitionCount int
	inGroup        bool // the point has several partitions, or is single-active
	// pointExisted reports whether the point existed before.
	pointExisted                       bool
	firstOffsetAtJoin, endOffsetAtJoin domain.Offset   // the stream's offset range at the time of joining
	pointGeneration                    domain.Position // the point's generation, which a reset changes
	memberNumber                       domain.Position // the member's number, which increases with each join

	filter     messageFilter // the point's message filter when the member joined
	keyPattern string        // the subscription's key pattern, as stored in leat.points
	holdsKeys  bool          // the point parks the later messages of parked keys

	confirmsHandover bool        // the subscriber says when it has finished with a lost partition
	autoCommit       atomic.Bool // the subscriber's acks count as commits

	changes chan struct{}

	mu                  sync.Mutex
	err                 error
	hasLeft             bool
	wantsMorePartitions bool          // the member wanted more partitions at the last poll
	pauseReason         string        // why the point is paused
	leases              map[int]lease // by partition
	leasesInUse         map[int]lease // the leases with which the subscription reads
	// drainingLeases holds, by partition, the revoked leases whose messages the subscriber may still be processing.
	drainingLeases map[int]domain.Position
	// skippedRange returns a range of offsets with nothing left to process for a partition. The broker may advance the
	// partition's cursor past them without a commit from the subscriber.
	skippedRange func(partition int, of domain.Position) (from, to domain.Offset)
}

// lease is the right to read a partition.
type lease struct {
	id                 domain.Position
	nextOffset         domain.Offset // the next offset to read
	expiresAt          time.Time
	renewedByHeartbeat bool // this broker's heartbeat keeps it alive
	handoverRequested  bool // another member waits for the partition, so this member must stop reading it
}

const joinPointSQL = `-- replication.joinPoint
select j.channel_id, j.epoch, j.first_offset, j.end_offset, j.created, j.shares, j.generation, j.joined, j.match, j.grouped, j.holds_keys
from leat_core.join_point($1, $2, nullif($3, 0), $4, $5, $6, nullif($7::bigint, 0), nullif($8, ''), $9, $10, $11, $12,
    nullif($13::bigint, 0), $14, $15) j`

// joinedPoint is the response of leat_core.join_point.
type joinedPoint struct {
	Channel    domain.ChannelID
	Epoch      domain.Position
	First, End domain.Offset
	Created    bool
	Partitions int
	Generation domain.Position
	Joined     domain.Position
	Match      *spec.Match
	Grouped    bool
	HoldsKeys  bool
}

// join makes a subscription a member of the request's point, and makes the point if it does
// not exist. A point without a group changes to the new member at once. If the stream no
// longer has the next message, join returns offset_gone.
func (p *Points) join(ctx context.Context, r domain.SubscribeRequest) (*membership, error) {
	if err := validatePointArgs(r.Actor, r.Stream, r.Point); err != nil {
		return nil, err
	}
	if r.Partitions < 0 || r.Partitions > maxPartitions {
		return nil, invalidFieldError("partitions", "must be from 1 to %d", maxPartitions)
	}
	if err := validateLabel("member", r.Member); err != nil {
		return nil, err
	}
	if r.Member == "" {
		r.Member = rand.Text()
	}
	at, err := startArgs(r.Start)
	if err != nil {
		return nil, err
	}
	p.flushLocalCommits(ctx, r.Stream, r.Point) // otherwise acked messages would be redelivered to the new member
	args := append([]any{r.Stream, r.Point, r.Partitions}, append(at, r.Actor, r.Member, p.brokerID, leaseDuration, normalizeKeyPattern(r.Pattern), r.Reader.Subscription, r.Handover, r.Reconnects)...)
	j, err := queryStruct[joinedPoint](ctx, p.pool, joinPointSQL, args...)
	if err != nil {
		return nil, err
	}
	m := &membership{
		points: p, stream: r.Stream, point: r.Point, memberName: r.Member, actor: r.Actor,
		channel: j.Channel, epoch: j.Epoch, partitionCount: j.Partitions, pointExisted: !j.Created, firstOffsetAtJoin: j.First, endOffsetAtJoin: j.End,
		pointGeneration: j.Generation, memberNumber: j.Joined, changes: make(chan struct{}, 1),
		confirmsHandover: r.Handover, drainingLeases: map[int]domain.Position{}, keyPattern: normalizeKeyPattern(r.Pattern),
		inGroup: j.Grouped, holdsKeys: j.HoldsKeys,
	}
	if m.filter, err = filterOf(j.Match); err == nil {
		err = p.refreshMembers(ctx, []*membership{m}, nil)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.leaving[m] = nil
		return nil, err
	}
	select {
	case <-m.changes: // the initial assignment is not a change
	default:
	}
	p.members[m] = struct{}{}
	p.wakeUp() // another member may have lost partitions to this member
	return m, nil
}

// readableLeases returns the leases with which the member may read now, by partition. An error says
// why the membership ended.
func (m *membership) readableLeases() (map[int]lease, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	held := withoutHandovers(m.leases)
	if m.leasesInUse == nil && len(held) < len(m.leases) {
		// A member that reconnects may still be handling a partition's messages, so it has to get it before it can hand it over.
		m.signalChange()
		return maps.Clone(m.leases), m.err
	}
	return held, m.err
}

// withoutHandovers returns the leases that no other member waits for.
func withoutHandovers(leases map[int]lease) map[int]lease {
	held := maps.Clone(leases)
	maps.DeleteFunc(held, func(_ int, l lease) bool { return l.handoverRequested })
	return held
}

// setLeasesInUse records which partition leases the subscription is now using. It has stopped delivering from all other
// partitions, so those can be handed over to other members.
func (m *membership) setLeasesInUse(held map[int]lease) {
	m.mu.Lock()
	for partition, l := range m.leasesInUse {
		if m.confirmsHandover && held[partition].id != l.id {
			m.drainingLeases[partition] = l.id
		}
	}
	m.leasesInUse = held
	m.mu.Unlock()
	if len(m.releasablePartitions()) > 0 {
		m.points.wakeUp()
	}
}

// releasablePartitions returns the partitions that other members wait for and that this member no longer
// reads.
func (m *membership) releasablePartitions() (partitions []int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for partition, l := range m.leases {
		if l.handoverRequested && m.leasesInUse != nil && m.leasesInUse[partition].id == 0 && m.drainingLeases[partition] == 0 {
			partitions = append(partitions, partition)
		}
	}
	return partitions
}

// handOver releases a revoked partition once the subscriber has finished with it, after a final commit. If the commit
// fails, the next owner gets the messages again.
func (m *membership) handOver(ctx context.Context, by domain.Lease, last *domain.Offset) (err error) {
	if last != nil {
		err = m.commit(ctx, by.Partition, by.Generation, domain.StreamPosition{Epoch: m.epoch, Offset: *last})
	}
	m.mu.Lock()
	if m.drainingLeases[by.Partition] == by.Generation {
		delete(m.drainingLeases, by.Partition)
	}
	m.mu.Unlock()
	m.points.wakeUp()
	return err
}

// setSkippedRangeFunc registers a callback that reports a range of offsets with nothing left to process for a partition, so that the
// partition's cursor can be advanced past it.
func (m *membership) setSkippedRangeFunc(passed func(partition int, by domain.Position) (from, to domain.Offset)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.skippedRange = passed
}

// changeSignal returns a channel that signals changes to the partition leases that the member holds, including the end of
// its membership.
func (m *membership) changeSignal() <-chan struct{} { return m.changes }

// hasFreshLeases reports whether all of the member's leases have at least leaseSafetyMargin left, so that no other member can have
// taken its partitions.
func (m *membership) hasFreshLeases() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return allLeasesFresh(m.leases)
}

func allLeasesFresh(leases map[int]lease) bool {
	for _, l := range leases {
		if time.Until(l.expiresAt) < leaseSafetyMargin {
			return false
		}
	}
	return true
}

// eachCursor calls f with the cursor of each of the member's partitions, as of the last poll. It holds mu meanwhile.
func (m *membership) eachCursor(f func(partition int, next domain.Offset)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for partition, l := range m.leases {
		f(partition, l.nextOffset)
	}
}

// currentPauseReason returns why the point is paused, or "".
func (m *membership) currentPauseReason() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.pauseReason
}

// suspendLeases records that the database did not respond. The next response may come from another database with an older
// state, so the member stops delivering until the next successful poll.
func (m *membership) suspendLeases() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for partition, l := range m.leases {
		l.expiresAt = time.Time{}
		m.leases[partition] = l
	}
}

// dueCommits returns commits that renew lapsed leases. If move is set, it also returns automatic commits, and commits that
// advance each partition's cursor past messages that belong to other partitions.
func (m *membership) dueCommits(move bool) (commits []*offsetCommit) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for partition, l := range m.leases {
		renewal := m.newCommit(partition, l.id, renewOnlyOffset)
		if move && m.skippedRange != nil {
			// The offset range [from, to) has nothing left to process for this partition. Commit past it only if
			// everything before it is committed, or earlier messages would be skipped. Once the member has left the
			// group, its cached committed offset may be stale, so send the commit anyway: the database makes the same
			// check.
			if from, to := m.skippedRange(partition, l.id); from <= l.nextOffset || m.hasLeft {
				renewal.minCursorOffset = from
				renewal.lastOffset = to - 1
				renewal.epoch = m.epoch
			}
		}
		if renewal.lastOffset >= l.nextOffset || time.Until(l.expiresAt) < leaseSafetyMargin {
			commits = append(commits, renewal)
		}
	}
	return commits
}

func (m *membership) newCommit(partition int, by domain.Position, last domain.Offset) *offsetCommit {
	return &offsetCommit{
		channel: m.channel, stream: m.stream, point: m.point, partition: partition, lastOffset: last, leaseID: by, actor: m.actor,
	}
}

// commit notes durably that a member has processed a partition up to and including an
// offset. The database refuses it with point_taken if another member has got the partition
// since the lease began.
func (m *membership) commit(ctx context.Context, partition int, by domain.Position, last domain.StreamPosition) error {
	if _, err := m.readableLeases(); err != nil {
		return err
	}
	mine := m.newCommit(partition, by, last.Offset)
	mine.epoch = last.Epoch
	err := m.points.committer.submit(ctx, mine)
	if err != nil {
		m.points.wakeUp() // the member may have lost more partitions
	}
	return err
}

// leave gives up the member's partitions soon. A caller may call it again.
func (m *membership) leave() {
	m.mu.Lock()
	m.hasLeft = true
	m.mu.Unlock()
	last := m.dueCommits(true)
	p := m.points
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, there := p.members[m]; there {
		delete(p.members, m)
		p.leaving[m] = last
		p.wakeUp()
	}
}

// hasEnded reports whether the membership has ended.
func (m *membership) hasEnded() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.err != nil
}

// signalChange signals the subscription to recheck its membership and partition leases. The caller holds mu.
func (m *membership) signalChange() {
	select {
	case m.changes <- struct{}{}:
	default: // a signal is waiting already
	}
}

// applyCursors updates the member with the point's cursors from the database. It returns the
// partitions that the member wants.
func (m *membership) applyCursors(asked time.Time, cursors []cursorState) (wanted []cursorState) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err != nil {
		return nil
	}
	if m.err = m.terminationError(cursors); m.err != nil {
		m.leases = nil
		m.signalChange()
		return nil
	}
	before := m.leases
	m.leases = map[int]lease{}
	for _, c := range cursors {
		if c.Owner == m.memberNumber {
			// A partition's handover continues even if the member that requested it leaves, because the subscriber has
			// already dropped its buffered messages.
			begun := before[c.Partition].handoverRequested && before[c.Partition].id == c.Lease
			m.leases[c.Partition] = lease{id: c.Lease, nextOffset: c.Next, expiresAt: asked.Add(c.Left), renewedByHeartbeat: c.Idle, handoverRequested: c.Successor != 0 || begun}
		}
	}
	same := m.pauseReason == cursors[0].Paused
	m.pauseReason = cursors[0].Paused
	same = same && maps.EqualFunc(withoutHandovers(before), withoutHandovers(m.leases), func(a, b lease) bool { return a.id == b.id })
	if !same || allLeasesFresh(m.leases) && !allLeasesFresh(before) {
		m.signalChange()
	}
	if !m.inGroup {
		return nil
	}
	wanted = partitionsToTake(m.memberNumber, cursors)
	m.wantsMorePartitions = len(wanted) > 0
	return wanted
}

// terminationError returns why the member's subscription has to end, or nil.
func (m *membership) terminationError(cursors []cursorState) error {
	switch c := cursors[0]; {
	case c.Gone:
		return domain.NewError(domain.ChannelNotFound, "Stream %s was deleted.", m.stream)
	case c.Generation == 0:
		return domain.NewError(domain.PointNotFound, "Point %s of stream %s was deleted.", m.point, m.stream)
	case c.Generation != m.pointGeneration && m.holdsKeys:
		return domain.NewError(domain.PointMoved, "Point %s holds another key, or was reset or changed: connect again to read from its offset.", m.point)
	case c.Generation != m.pointGeneration:
		return pointMovedError(m.point)
	case !m.inGroup && c.Lease < m.memberNumber:
		return domain.NewError(domain.DatabaseUnavailable,
			"The database has lost the reader of point %s: a standby was promoted, or a backup was restored. Connect again.", m.point)
	case !m.inGroup && c.Owner != m.memberNumber:
		return pointTakenError(m.point)
	}
	if slices.ContainsFunc(cursors, func(c cursorState) bool { return c.Member == m.memberName && c.Owner > m.memberNumber }) {
		return pointTakenError(m.point)
	}
	if slices.ContainsFunc(cursors, func(c cursorState) bool { return c.Owner == m.memberNumber && c.Successor == c.Owner }) {
		return domain.NewError(domain.ConsumerDisconnected, "An operator has disconnected %s from point %s.", m.memberName, m.point)
	}
	if m.inGroup && cursors[0].Pattern != m.keyPattern { // the group's pattern changed; rejoining checks for a conflict
		return domain.NewError(domain.PointMoved, "Group %s reads with another key pattern now: connect again.", m.point)
	}
	return nil
}
