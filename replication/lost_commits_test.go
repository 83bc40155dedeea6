package replication_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// A restarted server or a promoted standby may lack messages that the tail has announced. The subscriptions end
// with the current end of the stream. New subscriptions get the messages that exist.
func TestLostCommitsEndSubscriptions(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	hub := startHub(t, replication.HubConfig{Pool: pool, LostAfter: time.Second})
	s := newStream(t, pool, "s")
	hub.Live()
	s.append(10)
	ahead := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	window := s.subscribe(hub, domain.SubscribeRequest{Start: from(3), Window: 2})
	read(t, window).until(5)
	waits := s.subscribe(hub, domain.SubscribeRequest{Start: from(10)})
	s.tell(hub, 10, 5) // announce messages that the log table does not have
	ahead.until(15)
	hub.Batch(s.channel, 15, 5)
	hub.Flush()
	for _, sub := range []*replication.Subscription{ahead.sub, waits} {
		err := ended(t, sub)
		requireCode(t, err, domain.OffsetAhead, &domain.StreamPosition{Epoch: s.epoch, Offset: 10})
		require.ErrorContains(t, err, "lost")
	}
	requireCode(t, ended(t, window), domain.OffsetAhead, &domain.StreamPosition{Epoch: s.epoch, Offset: 5})
	again := read(t, s.subscribe(hub, domain.SubscribeRequest{Start: from(10)}))
	waits.Close() // closing a subscription of the old ring must not affect the new one
	_, err := hub.Subscribe(ctx, domain.SubscribeRequest{Stream: "s", Start: from(15)})
	requireCode(t, err, domain.OffsetAhead, &domain.StreamPosition{Epoch: s.epoch, Offset: 10})
	s.append(3)
	s.tell(hub, 10, 3)
	again.until(13)
}

// ended reads until a subscription ends.
func ended(t *testing.T, sub *replication.Subscription) error {
	t.Helper()
	for {
		if _, err := next(ctx, sub); err != nil {
			return err
		}
	}
}

// Each poll of a busy stream misses the newest messages. This is not a loss.
func TestNothingLostYet(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	// The hub does not run, so it polls only when the test says so. A message is lost if two polls miss it.
	hub := replication.NewHub(replication.HubConfig{Pool: pool, Logger: quiet, LostAfter: time.Nanosecond})
	s := newStream(t, pool, "s")
	hub.Live()
	r := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	s.tell(hub, 0, 1)
	for range 5 {
		require.NoError(t, hub.Poll(ctx, s.channel))
		s.append(1)
		s.tell(hub, s.next, 1)
		r.until(s.next + 1)
	}
	for range 2 {
		require.NoError(t, hub.Poll(ctx, s.channel))
	}
	requireCode(t, ended(t, r.sub), domain.OffsetAhead, s.at(s.next))
}
