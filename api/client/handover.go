package client

import (
	"maps"
	"slices"

	"leat/api"
	"leat/eventstore/domain"
)

// setAssignedLeases updates the partitions of a group's member. It removes the waiting messages of
// lost partitions, because another member gets them.
func (s *subscription) setAssignedLeases(leases []domain.Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.leases
	dropped := offsetsByLease{}
	s.leases = leases
	s.offsetChecker.retainLeases(leases)
	s.dropWaitingEntries(func(e *bufferEntry) bool {
		by := e.message.Lease
		if slices.Contains(leases, by) {
			return false
		}
		if first, ok := dropped[by]; !ok || e.message.Offset < first {
			dropped[by] = e.message.Offset
		}
		return true
	})
	for _, by := range before {
		if slices.Contains(leases, by) {
			continue
		}
		next, ok := dropped[by]
		if !ok {
			next = s.nextDispatchOffset(by)
		}
		s.pendingHandovers[by] = next
		notifyNonBlocking(s.wakeWriter)
	}
	maps.DeleteFunc(s.handledBelow, func(by domain.Lease, _ domain.Offset) bool { return !slices.Contains(leases, by) })
}

// nextDispatchOffset returns the offset after the last message passed to a handler under a lease. The caller holds mu.
func (s *subscription) nextDispatchOffset(by domain.Lease) domain.Offset {
	for _, e := range slices.Backward(s.entries) {
		if !e.progressOnly && e.message.Lease == by {
			return e.nextOffset
		}
	}
	return s.handledBelow[by]
}

// appendHandovers adds a handover frame for each revoked partition that has no running handler. The frame tells the
// server that another group member can now take over the partition. The caller holds mu.
func (s *subscription) appendHandovers(frames []any) []any {
	for by, next := range s.pendingHandovers {
		if slices.ContainsFunc(s.entries, func(e bufferEntry) bool {
			// A message from before a split may be in any partition now.
			return !e.handled && (e.session < s.splitSession || e.message.Lease.Partition == by.Partition && e.message.Lease.Generation <= by.Generation)
		}) {
			continue
		}
		frame := api.HandoverFrame{Type: api.FrameHandover, Lease: by}
		if s.commitsEnabled() && next > 0 {
			frame.Offset = new(next - 1)
		}
		frames = append(frames, frame)
		delete(s.pendingHandovers, by)
	}
	return frames
}

// partitionsOf returns the partition numbers of the leases.
func partitionsOf(leases []domain.Lease) []int {
	partitions := make([]int, len(leases))
	for i, by := range leases {
		partitions[i] = by.Partition
	}
	return partitions
}
