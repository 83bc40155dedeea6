package replication

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// offsets is a sink that lists the offsets it gets.
type offsets struct {
	Silent

	got []domain.Offset
}

func (*offsets) Wants(domain.ChannelID, domain.Offset) bool { return true }

func (o *offsets) Batch(_ domain.ChannelID, first domain.Offset, _ int) {
	o.got = append(o.got, first)
}

// One snapshot serves all streams, rows keep the order of their commits, and transaction IDs may wrap around.
func TestHeldRowsFollowSnapshots(t *testing.T) {
	t.Parallel()
	const last = math.MaxUint32
	var (
		sink  offsets
		now   snapshot
		taken int
	)
	held := heldRows{sink: &sink, takeSnapshot: func() (*snapshot, error) {
		taken++
		return new(now), nil
	}}
	for i, id := range []xid{last - 1, 4, last, 3, 5} {
		held.Transaction(id)
		held.Batch(domain.ChannelID(i), domain.Offset(i), 1)
	}
	for i, step := range []struct {
		snapshot snapshot
		released int
	}{
		{snapshot{xmax: last - 1}, 0},
		{snapshot{xmax: last}, 1},
		{snapshot{xmax: 5, running: []xid{last}}, 2},
		{snapshot{xmax: 5}, 4},
		{snapshot{xmax: 6}, 5},
	} {
		now = step.snapshot
		require.NoError(t, held.release())
		require.Len(t, sink.got, step.released)
		require.Equal(t, i+1, taken)
	}
	held.Batch(0, 5, 1) // a further row of the last transaction needs no new snapshot
	require.NoError(t, held.release())
	require.Equal(t, []domain.Offset{0, 1, 2, 3, 4, 5}, sink.got)
	require.Equal(t, 5, taken)
	require.Zero(t, held.bytes)

	// While streams are quiet, other transactions use up half of all IDs. The last snapshot must not show the next commit.
	s := walSession{held: held}
	now = snapshot{xmax: 1<<31 + 100}
	_, err := s.confirmablePosition()
	require.NoError(t, err)
	s.held.Transaction(now.xmax)
	s.held.Batch(0, 6, 1)
	require.NoError(t, s.held.release())
	require.Len(t, s.held.rows, 1)
}
