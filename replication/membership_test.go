package replication_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// A newer reader gets a point at once. The older reader gets an error, and its commits have
// no effect.
func TestTakeover(t *testing.T) {
	t.Parallel()
	for name, brokers := range map[string]func(lab) lab{
		"within a broker": func(l lab) lab { return l },
		"across two":      lab.another,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t).running(t)
			other := brokers(l)
			if other.Points != l.Points {
				other.running(t)
			}
			l.publish(10)
			first := l.join(domain.SubscribeRequest{Start: earliest})
			require.NoError(t, first.Commit(ctx, map[int]domain.Offset{0: 2}))
			second := other.join(domain.SubscribeRequest{})
			require.EqualValues(t, 3, nextOf(t, second))
			refused(t, domain.PointTaken, first.Commit(ctx, map[int]domain.Offset{0: 5}))
			require.Equal(t, []domain.Offset{3}, l.positions("p"))
			refused(t, domain.PointTaken, ends(t, first))
			first.Leave()
			require.NoError(t, second.Commit(ctx, map[int]domain.Offset{0: 7}))
			require.NoError(t, l.commit(8), "an operator's commit counts")
			second.Leave()
			require.Eventually(t, func() bool { return l.holders() == 0 }, timeout, 5*time.Millisecond)
		})
	}
}

func (l lab) holders() (n int) {
	l.t.Helper()
	err := l.pool.QueryRow(ctx, `select count(owner) from leat.point_cursors`).Scan(&n)
	require.NoError(l.t, err)
	return n
}

// Takeovers and commits run at the same time. No committed message is delivered again.
func TestTakeoverRace(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	other := l.another().running(t)
	l.publish(2000)
	l.declare("p", earliest)
	var mu sync.Mutex
	var committed domain.Offset
	var group sync.WaitGroup
	for i := range 6 {
		broker := []lab{l, other}[i%2]
		group.Go(func() {
			for range 15 {
				mu.Lock()
				floor := committed
				mu.Unlock()
				m := broker.join(domain.SubscribeRequest{})
				next, err := m.Next()
				if err != nil {
					continue
				}
				if next[0] < floor {
					l.t.Errorf("begins at %d, after a commit up to %d", next[0], floor)
				}
				for last := next[0]; last < next[0]+20; last += 4 {
					if err := m.Commit(ctx, map[int]domain.Offset{0: last}); err != nil {
						break
					}
					mu.Lock()
					committed = max(committed, last+1)
					mu.Unlock()
				}
				m.Leave()
			}
		})
	}
	group.Wait()
}

// A reset moves a point to any position. Its reader gets an error and has to reconnect. It cannot undo the reset with a
// commit.
func TestResetEndsReaders(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	m := l.join(domain.SubscribeRequest{Start: earliest})
	require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: 7}))
	require.NoError(t, l.another().Reset(ctx, "test", "s", "p", at(2)))
	refused(t, domain.PointMoved, m.Commit(ctx, map[int]domain.Offset{0: 8}))
	refused(t, domain.PointMoved, ends(t, m))
	require.Equal(t, []domain.Offset{2}, l.positions("p"))
	require.EqualValues(t, 2, nextOf(t, l.join(domain.SubscribeRequest{})))
}

func TestDeleteEndsReaders(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	m := l.join(domain.SubscribeRequest{})
	require.NoError(t, l.another().Delete(ctx, "test", "s", "p"))
	refused(t, domain.PointNotFound, m.Commit(ctx, map[int]domain.Offset{0: 8}))
	refused(t, domain.PointNotFound, ends(t, m))
	require.Empty(t, l.positions("p"))
	require.Contains(t, l.events(), `point.deleted {"point": "p"}`)

	// Points are deleted with their stream. A later point with the same name is a new one.
	m = l.join(domain.SubscribeRequest{Start: earliest})
	epoch := m.Epoch()
	dropStream(t, l.pool)
	refused(t, domain.ChannelNotFound, ends(t, m))
	declareStream(t, l.pool)
	_, err := l.Join(ctx, domain.SubscribeRequest{Stream: "s", Point: "p", Start: domain.Start{Kind: domain.StartOffset, Epoch: epoch}})
	refused(t, domain.EpochChanged, err)
	m = l.join(domain.SubscribeRequest{})
	require.False(t, m.Resumed())
	refused(t, domain.EpochChanged, m.CommitAt(ctx, epoch, map[int]domain.Offset{0: 1}))
}

// G7: a join whose next message has been deleted is refused with the first available
// offset. It does not move the point, but a reset does.
func TestG7ResumeBelowRetention(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	m := l.join(domain.SubscribeRequest{Start: earliest})
	require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: 2}))
	l.trim(5)
	_, err := l.another().Join(ctx, domain.SubscribeRequest{Stream: "s", Point: "p"})
	e := refusal(t, domain.OffsetGone, err)
	require.Equal(t, &domain.StreamPosition{Epoch: l.epoch(), Offset: 5}, e.Resume)
	require.Equal(t, []domain.Offset{3}, l.positions("p"))
	require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: 3}), "who could not join has not taken it over")
	require.NoError(t, l.Reset(ctx, "test", "s", "p", earliest))
	require.EqualValues(t, 5, nextOf(t, l.join(domain.SubscribeRequest{})))
}
