package replication

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// If a member is slow to claim a free partition, another member takes it. When the slow member finally asks, it must
// get that partition rather than one of the other member's original ones.
func TestLateMemberGetsTheNewestLease(t *testing.T) {
	t.Parallel()
	const standIn, other, late = 1, 2, 3
	cursors := []cursorState{
		{Partition: 0, Owner: standIn, Lease: 10, Left: leaseDuration},
		{Partition: 1, Owner: other, Lease: 11, Left: leaseDuration},
		{Partition: 2, Lease: 12, Left: -partitionReserveTime / 2},
	}
	require.Empty(t, partitionsToTake(standIn, cursors), "it is reserved for members without a partition")
	cursors[2].Left = -2 * partitionReserveTime
	require.Equal(t, cursors[2:], partitionsToTake(standIn, cursors))
	cursors[2] = cursorState{Partition: 2, Owner: standIn, Lease: 13, Left: leaseDuration}
	require.Equal(t, cursors[2:], partitionsToTake(late, cursors))
}

func TestUnackedOffsetsForgetTheOldestBeyondALimit(t *testing.T) {
	t.Parallel()
	var offsets unackedOffsets
	for _, offset := range []domain.Offset{0, 2, 3, 4, 7, 8} {
		offsets.addWithin(offset, 3)
	}
	require.Equal(t, unackedOffsets{runs: []offsetRun{{4, 4}, {7, 8}}, count: 3}, offsets)
}
