package replication

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A member that asks late for a free partition gets it back from the member that stood in, which keeps its original
// partitions.
func TestLateMemberGetsTheNewestLease(t *testing.T) {
	t.Parallel()
	const standIn, other, late = 1, 2, 3
	cursors := []cursorState{
		{Partition: 0, Owner: standIn, Lease: 10, Left: leaseTime},
		{Partition: 1, Owner: other, Lease: 11, Left: leaseTime},
		{Partition: 2, Lease: 12, Left: -keptFor / 2},
	}
	require.Empty(t, wants(standIn, cursors), "it is reserved for members without a partition")
	cursors[2].Left = -2 * keptFor
	require.Equal(t, cursors[2:], wants(standIn, cursors))
	cursors[2] = cursorState{Partition: 2, Owner: standIn, Lease: 13, Left: leaseTime}
	require.Equal(t, cursors[2:], wants(late, cursors))
}
