package replication_test

import (
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/migrations/dbtest"
	"leat/replication"
)

// appendLarge commits n messages with so many bytes of padding.
func (s *stream) appendLarge(n, bytes int) {
	s.t.Helper()
	_, err := s.pool.Exec(ctx, write, s.channel, n, keys, bytes)
	require.NoError(s.t, err)
	s.next += domain.Offset(n)
}

func TestSubscriptionLetsGoOfAFinishedPage(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	s.append(10)
	sub := s.subscribe(hub, domain.SubscribeRequest{Start: from(0)})
	batch, err := next(ctx, sub)
	require.NoError(t, err)
	require.Len(t, batch.Messages, 10)
	delivered := weak.Make(batch.Messages[0])
	_, err = sub.Next(ctx, soon)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		runtime.GC()
		return delivered.Value() == nil
	}, timeout, soon)
}

// A large message of the ring waits for room in the read budget, and is then shared like any other.
func TestLargeMessageOfTheRingWaitsForMemory(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	first, second := s.subscribe(hub, domain.SubscribeRequest{}), s.subscribe(hub, domain.SubscribeRequest{})
	s.appendLarge(1, 1<<20)
	hub.Poke(s.channel)
	shared, err := next(ctx, first)
	require.NoError(t, err)
	require.Positive(t, hub.ReadBudget().Used())

	others := []*readbudget.Hold{hub.ReadBudget().Hold(nil), hub.ReadBudget().Hold(nil)}
	for _, hold := range others {
		hold.Add(readbudget.Default)
	}
	batch, err := second.Next(ctx, soon)
	require.NoError(t, err)
	require.Empty(t, batch.Messages)
	for _, hold := range others {
		hold.Release()
	}
	batch, err = next(ctx, second)
	require.NoError(t, err)
	require.Same(t, shared.Messages[0], batch.Messages[0])
}

// Subscribers whose windows are full give their pages to one that waits. They stay subscribed, and miss no message.
func TestFullWindowsYieldTheirPages_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	hub := startHub(t, replication.HubConfig{Pool: pool, PagesBytes: 2 << 20})
	s := newStream(t, pool, "s")
	for range 3 {
		s.append(1)
		s.appendLarge(1, 1<<20)
	}
	subs := make([]*replication.Subscription, 3)
	receive := func(sub *replication.Subscription, offset domain.Offset) {
		batch, err := next(ctx, sub)
		require.NoError(t, err)
		require.Len(t, batch.Messages, 1)
		require.Equal(t, offset, batch.Messages[0].Offset)
	}
	for i := range subs { // each holds a page with a large message that it cannot deliver, and two fill the budget
		subs[i] = s.subscribe(hub, domain.SubscribeRequest{Start: from(0), Window: 1})
		receive(subs[i], 0)
	}
	subs[2].Close()
	for _, sub := range subs[:2] {
		for offset := range s.next - 1 {
			require.NoError(t, sub.Ack(none, offset))
			receive(sub, offset+1)
		}
		sub.Close()
	}
	require.Eventually(t, func() bool { return hub.ReadBudget().Used() == 0 }, timeout, time.Millisecond)
}
