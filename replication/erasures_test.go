package replication_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/replication"
)

func (s *stream) erase(t *testing.T, offsets ...int64) {
	t.Helper()
	_, err := s.pool.Exec(ctx, `select leat_core.erase_contents(array(select position from leat.events where stream_offset = any ($1)), 'test', 'asked')`, offsets)
	require.NoError(t, err)
}

// A reader learns of the erased messages in its buffer before it learns of the resume, and those that the broker has read
// ahead come erased.
func TestErasureDuringAPause(t *testing.T) {
	t.Parallel()
	for _, partitions := range []int{1, 4} {
		hub, s := pointsHub(t)
		other := replication.NewPoints(replication.PointsConfig{Pool: s.pool, Logger: quiet})
		s.append(10)
		sub := s.subscribe(hub, domain.SubscribeRequest{Point: "p", Partitions: partitions, Start: from(0), Window: 4})
		sub.Subscribed().AcceptErased()
		read(t, sub).until(4)
		require.NoError(t, other.Pause(ctx, "ann", "s", "p", "erasure"))
		batch, err := sub.Next(ctx, timeout)
		require.NoError(t, err)
		require.Equal(t, "erasure", batch.Paused)

		s.erase(t, 1, 2, 5)
		require.NoError(t, other.Pause(ctx, "ann", "s", "p", ""))
		batch, err = sub.Next(ctx, timeout)
		require.NoError(t, err)
		require.Equal(t, "erasure", batch.Paused)
		require.Len(t, batch.Erased, 2)
		for i, m := range batch.Erased {
			require.EqualValues(t, 1+i, m.Offset)
			require.Empty(t, m.Payload)
		}

		require.NoError(t, commitAll(ctx, sub, *s.at(3)))
		var got []string
		for len(got) < 3 {
			batch, err = next(ctx, sub)
			require.NoError(t, err)
			for _, m := range batch.Messages {
				got = append(got, string(m.Payload))
			}
		}
		require.Equal(t, []string{payload(4), "", payload(6)}, got[:3])
	}
}

// A reader that cannot replace single messages has to drop its buffer, even if its broker has not seen the pause. Without a
// pause, it is left alone.
func TestErasureEndsAPausedReaderThatCannotReplace(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	other := replication.NewPoints(replication.PointsConfig{Pool: s.pool, Logger: quiet})
	s.append(4)
	subscribe := func(point string, window int) *replication.Subscription {
		sub := s.subscribe(hub, domain.SubscribeRequest{Point: point, Start: from(0), Window: window})
		read(t, sub).until(4)
		return sub
	}
	running := subscribe("running", 4)
	paused := map[string]*replication.Subscription{"window": subscribe("window", 4), "no-window": subscribe("no-window", 0)}
	for point := range paused {
		require.NoError(t, other.Pause(ctx, "ann", "s", point, "erasure"))
	}
	s.erase(t, 2)
	for point, sub := range paused {
		require.NoError(t, other.Pause(ctx, "ann", "s", point, ""))
		batch, err := sub.Next(ctx, timeout)
		if batch.Paused != "" {
			_, err = sub.Next(ctx, timeout)
		}
		require.ErrorIs(t, err, &domain.Error{Code: domain.PointMoved}, point)
	}
	batch, err := running.Next(ctx, time.Millisecond)
	require.NoError(t, err)
	require.Empty(t, batch.Erased)
}

// Runs that share a read report nothing from between them, where the messages are those of other members.
func TestErasedOffsetsAreWithinTheRuns(t *testing.T) {
	t.Parallel()
	_, s := pointsHub(t)
	s.append(40)
	s.erase(t, 0, 1, 2, 4, 5, 20, 39)
	var found string
	require.NoError(t, s.pool.QueryRow(ctx, `
		select range_agg(int8range(e.first_offset, e.end_offset))::text
		from leat.channels c, leat_core.erased_offsets(c.id, '{3,0,39}', '{3,1,1}', null, 0) e where c.name = 's'`).Scan(&found))
	require.Equal(t, "{[0,1),[4,6),[39,40)}", found)
}
