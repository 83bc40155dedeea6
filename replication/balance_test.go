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

// A busy partition may use the whole limit that its member's other partitions leave.
func TestBufferedMessagesShareOneLimit(t *testing.T) {
	t.Parallel()
	partitions := map[int]*assignedPartition{}
	for partition, offsets := range [][]domain.Offset{{0, 2, 3, 4, 5, 7, 8}, {1, 6}, {}} {
		partitions[partition] = &assignedPartition{}
		for _, offset := range offsets {
			partitions[partition].buffered.add(offset)
		}
	}
	forgetOldest(partitions, 5)
	require.Equal(t, []offsetRun{{4, 5}, {7, 8}}, partitions[0].buffered.runs)
	require.Equal(t, []offsetRun{{6, 6}}, partitions[1].buffered.runs)
}
