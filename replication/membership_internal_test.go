package replication

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// A member that joins while another asks for its partition keeps it until its subscriber has confirmed the handover.
func TestPartitionIsKeptUntilItsHandover(t *testing.T) {
	t.Parallel()
	m := &membership{
		confirmsHandover: true, changes: make(chan struct{}, 1),
		leases: map[int]lease{0: {id: 7, handoverRequested: true}}, drainingLeases: map[int]domain.Position{},
	}
	require.Empty(t, m.releasablePartitions(), "the subscription has not begun")
	for _, readable := range []int{1, 0} {
		held, err := m.readableLeases()
		require.NoError(t, err)
		require.Len(t, held, readable)
		m.setLeasesInUse(held)
		require.Empty(t, m.releasablePartitions())
	}
	delete(m.drainingLeases, 0)
	require.Equal(t, []int{0}, m.releasablePartitions())
}
