package ws

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
)

type offsetsByLease = map[eventstore.Lease]eventstore.Offset

// groupMember records the acks and commits of each lease.
type groupMember struct {
	api.Subscription
	batch eventstore.StreamBatch
	lost  eventstore.Lease

	mu               sync.Mutex
	acked, committed offsetsByLease
}

func (m *groupMember) Next(context.Context, time.Duration) (eventstore.StreamBatch, error) {
	return m.batch, nil
}

func (m *groupMember) Ack(by eventstore.Lease, offset eventstore.Offset) error {
	return m.record(m.acked, by, offset)
}

func (m *groupMember) Commit(_ context.Context, by eventstore.Lease, last eventstore.StreamPosition) error {
	return m.record(m.committed, by, last.Offset)
}

func (m *groupMember) record(to offsetsByLease, by eventstore.Lease, offset eventstore.Offset) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch by {
	case eventstore.Lease{}:
		return invalidFieldError("lease", "is missing")
	case m.lost:
		return eventstore.NewError(eventstore.PointTaken, "Taken.")
	}
	to[by] = offset
	return nil
}

func TestGroupWithoutLeases(t *testing.T) {
	t.Parallel()
	a, b := eventstore.Lease{Partition: 0, Generation: 7}, eventstore.Lease{Partition: 1, Generation: 9}
	member := &groupMember{acked: offsetsByLease{}, committed: offsetsByLease{}}
	l := &leaseTracker{Subscription: member}
	deliver := func(by eventstore.Lease, next eventstore.Offset, offsets ...eventstore.Offset) {
		member.batch = eventstore.StreamBatch{Next: eventstore.StreamPosition{Offset: next}}
		for _, offset := range offsets {
			member.batch.Messages = append(member.batch.Messages, &eventstore.StreamMessage{Offset: offset})
			member.batch.Leases = append(member.batch.Leases, by)
		}
		_, err := l.Next(t.Context(), 0)
		require.NoError(t, err)
	}
	commit := func(offset eventstore.Offset) error {
		return l.Commit(t.Context(), eventstore.Lease{}, eventstore.StreamPosition{Offset: offset})
	}

	deliver(a, 6, 0, 2, 4)
	deliver(b, 6, 1, 3, 5) // the member takes over partition b, so the offsets jump backwards
	require.NoError(t, l.Ack(eventstore.Lease{}, 1))
	require.Equal(t, offsetsByLease{a: 4, b: 1}, member.acked)
	require.NoError(t, commit(2))
	require.NoError(t, commit(2))
	require.Equal(t, offsetsByLease{a: 2}, member.committed, "1 was sent after 2")
	require.NoError(t, commit(5))
	require.Equal(t, offsetsByLease{a: 4}, member.committed, "next-1 of the first batch")
	require.ErrorContains(t, commit(99), "lease")

	deliver(a, 7, 6)
	member.lost = a
	require.True(t, isPointTaken(commit(6)))
	require.Equal(t, offsetsByLease{a: 4, b: 5}, member.committed)
	require.NoError(t, commit(6))

	member.lost = eventstore.Lease{}
	deliver(a, 8, 7)
	for i := range eventstore.Offset(maxTrackedDeliveries + 1) {
		deliver(b, 9+i, 8+i)
	}
	require.LessOrEqual(t, len(l.sent), maxTrackedDeliveries)
	require.NoError(t, commit(8+maxTrackedDeliveries))
	require.Equal(t, offsetsByLease{a: 7, b: 8 + maxTrackedDeliveries}, member.committed)
}
