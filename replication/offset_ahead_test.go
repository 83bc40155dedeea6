package replication_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// The server refuses a commit or an ack after the end of the stream, for every caller. The
// error has the end of the stream, and nothing changes. An offset inside the stream
// includes all messages before it, also those that were not delivered.
func TestAheadOfStream(t *testing.T) {
	t.Parallel()
	for name, partitions := range map[string]int{"alone": 0, "group": 4} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hub, s := pointsHub(t)
			s.append(10)
			sub := s.subscribe(hub, domain.SubscribeRequest{Point: "p", Partitions: partitions, Start: from(0), Window: 4})
			ack := func(n domain.Offset) error {
				return eachLease(sub, func(by domain.Lease) error { return sub.Ack(by, n) })
			}
			// All partitions are at offset 0 only until the first read.
			requireCode(t, commitAll(ctx, sub, domain.StreamPosition{Epoch: s.epoch + 1, Offset: 99}), domain.EpochChanged, s.at(0))
			r := read(t, sub)
			r.until(4)
			for _, n := range []domain.Offset{10, 11, 1 << 40} {
				requireCode(t, ack(n), domain.OffsetAhead, s.at(10))
				requireCode(t, commitAll(ctx, sub, *s.at(n)), domain.OffsetAhead, s.at(10))
			}
			batch, err := sub.Next(ctx, soon)
			require.NoError(t, err)
			require.Empty(t, batch.Messages, "nothing was acknowledged")

			require.NoError(t, ack(7))
			r.until(8)
			if partitions == 0 { // a group's empty partitions advance by themselves, up to the last message that was read
				require.NoError(t, commitAll(ctx, sub, *s.at(5)))
			}
			require.NoError(t, commitAll(ctx, sub, *s.at(7)))
			s.append(3)
			require.NoError(t, commitAll(ctx, sub, *s.at(9)))
		})
	}
}

// When another member takes a partition, its messages stop counting against the flow-control window, acked or not.
func TestLostPartitionFreesRoom(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	s.append(40)
	group := domain.SubscribeRequest{Point: "p", Partitions: 2, Start: from(0), Window: 12}
	sub := s.subscribe(hub, group)
	read(t, sub).until(12)
	group.Member = "other"
	s.subscribe(hub, group)
	for {
		batch, err := next(ctx, sub)
		require.NoError(t, err)
		if len(batch.Messages) > 0 {
			break // the flow-control window has room again
		}
		require.True(t, batch.Assigned)
		require.Len(t, batch.Held, 1)
	}
}
