package replication

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"

	"leat/eventstore/domain"
)

// assignedPartition is a partition that a subscription reads. Without a group, there is one partition:
// the whole stream.
type assignedPartition struct {
	leaseID domain.Position
	// resumeOffset is the next offset to read. Earlier messages were delivered or committed.
	resumeOffset  domain.Offset
	readUpTo      domain.Offset  // offset after the partition's last delivered message
	sentUpTo      domain.Offset  // offset after the last message actually sent, that is, matching the key pattern
	ackedUpTo     domain.Offset  // offset after the last ack
	committedUpTo domain.Offset  // offset after the last commit
	unacked       unackedOffsets // unacked messages, which count against the flow-control window
	buffered      unackedOffsets // the latest messages that the reader may not have handled, if hasUnboundedBuffer
}

// join makes the subscription a member of its point.
func (s *Subscription) join(ctx context.Context) error {
	err := retryWhileAhead(ctx, func() (err error) {
		s.membership, err = s.hub.config.Points.join(ctx, s.request)
		return err
	})
	if err != nil {
		return err
	}
	m := s.membership
	s.stream = streamState{channel: m.channel, name: m.stream, epoch: m.epoch, first: m.firstOffsetAtJoin, end: m.endOffsetAtJoin}
	s.next = m.endOffsetAtJoin
	if m.holdsKeys {
		s.heldKeys = newHeldKeys()
	}
	if _, err := s.syncPartitions(); err != nil {
		m.leave()
		return err
	}
	s.subscribedReply.Point = m.point
	s.subscribedReply.Member = m.memberName
	s.subscribedReply.Resumed = m.pointExisted
	s.reportedPauseReason = m.currentPauseReason()
	s.subscribedReply.Generation = m.pointGeneration
	s.subscribedReply.Filtered = m.filter != nil || m.holdsKeys
	s.subscribedReply.HoldKeys = m.holdsKeys
	s.subscribedReply.Paused = s.reportedPauseReason
	s.subscribedReply.Leases = s.leases()
	s.subscribedReply.AutoCommit = s.enableAutoCommit
	s.subscribedReply.AcceptErased = s.acceptErased
	s.subscribedReply.AcceptTry = s.acceptTry
	if s.inConsumerGroup() {
		s.subscribedReply.PartitionCount = m.partitionCount
	} else {
		s.subscribedReply.Reader = domain.Reader{Subscription: cmp.Or(s.request.Reader.Subscription, m.memberNumber), Connection: m.memberNumber}
	}
	if s.request.Handover && s.inConsumerGroup() {
		s.subscribedReply.HandOver = m.handOver
	}
	return nil
}

// membershipChanges returns a channel that is signaled when the membership changes.
func (s *Subscription) membershipChanges() <-chan struct{} {
	if s.membership == nil {
		return nil
	}
	return s.membership.changeSignal()
}

// syncPartitions updates the subscription's partitions from its membership, and reports whether they changed. The
// subscription rewinds if the previous owner of a newly assigned partition stopped at an earlier offset.
func (s *Subscription) syncPartitions() (changed bool, err error) {
	held, err := s.membership.readableLeases()
	if err != nil {
		return false, err
	}
	defer s.membership.setLeasesInUse(held)
	s.mu.Lock()
	defer s.mu.Unlock()
	shares := make(map[int]*assignedPartition, len(held))
	for partition, l := range held {
		sh := s.partitions[partition]
		if sh == nil || sh.leaseID != l.id {
			sh = &assignedPartition{leaseID: l.id, resumeOffset: l.nextOffset, committedUpTo: l.nextOffset}
			changed = true
		} else {
			sh.resumeOffset = max(sh.resumeOffset, s.next)
		}
		shares[partition] = sh
	}
	changed = changed || len(shares) != len(s.partitions)
	s.partitions = shares
	if changed && len(shares) > 0 {
		s.next = s.minOffset()
	}
	if changed {
		s.examinedStop = ""
	}
	if changed && s.heldKeys != nil {
		s.heldKeys.isLoaded = false // a partition's last owner may have parked messages since
		clear(s.heldKeys.freeBelow)
	}
	return changed, nil
}

// passTrimmed returns nil if cause is an offset_gone for messages that were not meant for this subscription, which then
// continues after them. Retention moves a point's cursors past such messages, but a subscription that is paused or has a
// full window does not follow.
func (s *Subscription) passTrimmed(ctx context.Context, cause error) error {
	gone, ok := errors.AsType[*domain.Error](cause)
	isSelective := s.subscribedReply.Filtered || s.inConsumerGroup()
	if !ok || gone.Code != domain.OffsetGone || gone.Resume == nil || !isSelective {
		return cause
	}
	m := s.membership
	cursors, err := queryStructs[cursorState](ctx, m.points.pool, readCursorsSQL, []int32{int32(m.channel)}, []string{m.point})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range cursors {
		if sh := s.partitions[c.Partition]; sh != nil && sh.leaseID == c.Lease {
			sh.resumeOffset = max(sh.resumeOffset, s.next, c.Next)
		}
	}
	if len(s.partitions) == 0 || s.minOffset() < gone.Resume.Offset {
		return cause
	}
	s.next = max(s.next, s.minOffset())
	s.err = nil
	return nil
}

// minOffset returns the lowest offset at which one of the partitions continues. The caller holds mu.
func (s *Subscription) minOffset() domain.Offset {
	least := domain.Offset(math.MaxInt64)
	for _, sh := range s.partitions {
		least = min(least, sh.resumeOffset)
	}
	return least
}

// leases returns the member's partitions, or nil without a group.
func (s *Subscription) leases() []domain.Lease {
	if !s.inConsumerGroup() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	leases := []domain.Lease{}
	for _, partition := range slices.Sorted(maps.Keys(s.partitions)) {
		leases = append(leases, domain.Lease{Partition: partition, Generation: s.partitions[partition].leaseID})
	}
	return leases
}

func (s *Subscription) inConsumerGroup() bool {
	return s.membership != nil && s.membership.inGroup
}

// isSuspended reports whether the subscription has no partition that it may read, or its point is
// paused. In a group, this is also so when a lease is about to end.
func (s *Subscription) isSuspended() bool {
	return len(s.partitions) == 0 || s.membership != nil && s.membership.currentPauseReason() != "" || s.inConsumerGroup() && !s.membership.hasFreshLeases()
}

// assignedPartitionOf returns the partition of a lease. Only members of a group name a lease.
func (s *Subscription) assignedPartitionOf(by domain.Lease) (*assignedPartition, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sh := s.partitions[by.Partition]
	switch {
	case !s.inConsumerGroup() && by != (domain.Lease{}):
		return nil, invalidFieldError("lease", "is for members of a group")
	case s.inConsumerGroup() && by == (domain.Lease{}):
		return nil, invalidFieldError("lease", "must be that of the message")
	case sh == nil || s.inConsumerGroup() && sh.leaseID != by.Generation:
		return nil, pointTakenError(s.request.Point)
	default:
		return sh, nil
	}
}

// Ack frees room in the flow-control window for the messages delivered under this lease, up to and including offset.
// Without a group, the lease is zero.
func (s *Subscription) Ack(by domain.Lease, offset domain.Offset) error {
	if err := s.checkNotAhead(offset); err != nil {
		return err
	}
	sh, err := s.assignedPartitionOf(by)
	if err != nil {
		return err
	}
	s.mu.Lock()
	wasFull := s.freeWindowSlots() == 0
	freed := sh.unacked.ack(offset)
	if !s.request.AcksWrites {
		sh.buffered.ack(offset)
	}
	sh.ackedUpTo = max(sh.ackedUpTo, offset+1)
	mayPark := s.subscribedReply.HoldKeys && sh.ackedUpTo >= sh.sentUpTo
	isTrying := s.try != nil
	s.mu.Unlock()
	s.membership.signalProgress()
	if freed && wasFull || mayPark || isTrying { // otherwise Next does not wait for this ack
		signal(s.windowFreed)
	}
	return nil
}

// Commit acks the messages up to and including the given position, and durably advances the replication point in the
// lease's partition. It returns point_taken if another member now owns the partition, in which case the messages are
// redelivered to the new owner.
func (s *Subscription) Commit(ctx context.Context, by domain.Lease, last domain.StreamPosition) error {
	if s.membership == nil {
		return domain.NewError(domain.PointNotFound, "The subscription has no replication point to commit to.")
	}
	if err := s.awaitRingVerified(ctx); err != nil {
		return err
	}
	sh, err := s.assignedPartitionOf(by)
	if err == nil {
		err = s.membership.commit(ctx, by.Partition, sh.leaseID, last)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	sh.unacked.ack(last.Offset)
	sh.buffered.ack(last.Offset)
	sh.committedUpTo = max(sh.committedUpTo, last.Offset+1)
	sh.resumeOffset = max(sh.resumeOffset, last.Offset+1) // skip messages that the consumer processed before it reconnected
	if len(s.partitions) > 0 {
		s.next = max(s.next, s.minOffset())
	}
	s.mu.Unlock()
	signal(s.windowFreed)
	return nil
}

// skippedRange returns the range of offsets that the subscription has skipped since a partition's last message, because they
// belong to other partitions or do not match the point's filter. Once the cursor reaches the start of the range, it may
// advance over it without a commit. With automatic commits, the range also includes the acked messages.
func (s *Subscription) skippedRange(partition int, by domain.Position) (from, to domain.Offset) {
	if generation, _ := s.hub.tailState(); !s.ring.isSynced(generation) || s.ring.endError() != nil {
		return 0, 0 // skip nothing: after a failover, these offsets may hold other messages
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	sh := s.partitions[partition]
	if sh == nil || sh.leaseID != by {
		return 0, 0
	}
	if s.membership.autoCommit.Load() {
		return 0, s.handledUpTo(sh)
	}
	if to = max(sh.resumeOffset, s.next); to <= max(sh.readUpTo, sh.committedUpTo) {
		return 0, 0
	}
	if sh.readUpTo > sh.committedUpTo {
		from = sh.readUpTo
	}
	return from, to
}
