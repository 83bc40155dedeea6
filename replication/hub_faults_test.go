package replication_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// While a server is down after a crash, subscribers wait. They continue by themselves
// with the next message.
func TestSubscribersOutlastDatabaseOutage_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil)
	pool, err := dbtest.Connect(ctx, server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	hub := startHub(t, replication.HubConfig{Pool: pool})
	s := newStream(t, pool, "s")
	for range 3 {
		s.append(1000)
	}
	behind := read(t, s.subscribe(hub, domain.SubscribeRequest{Start: from(0)}))
	ahead := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	behind.until(500)
	server.Kill()
	for began := time.Now(); time.Since(began) < 500*time.Millisecond; {
		for _, r := range []*reader{behind, ahead} {
			batch, err := r.sub.Next(ctx, soon)
			require.NoError(t, err)
			require.NoError(t, r.check(batch))
		}
	}
	_, err = hub.Subscribe(ctx, domain.SubscribeRequest{Stream: "s"})
	requireCode(t, err, domain.DatabaseUnavailable, nil)
	require.NoError(t, server.Restart(ctx))
	require.Eventually(t, func() bool { return pool.Ping(ctx) == nil }, timeout, 10*time.Millisecond)
	s.append(10)
	behind.until(3010)
	ahead.until(3010)
}

// Subscribers that never read do not slow down other subscribers, and need a bounded
// memory. If they read later, they miss no message.
func TestSubscriberThatNeverReads_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	const (
		rings, pages = 1 << 20, 1 << 20
		lazy         = 30
	)
	hub := startHub(t, replication.HubConfig{Pool: pool, RingsBytes: rings, PagesBytes: pages})
	hub.Live()
	s := newStream(t, pool, "s")
	s.append(4000)
	never := make([]*reader, lazy)
	for i := range never {
		never[i] = read(t, s.subscribe(hub, domain.SubscribeRequest{Start: from(0)}))
		batch, err := next(ctx, never[i].sub) // the subscriber stalls here, with a page still in memory
		require.NoError(t, err)
		require.NoError(t, never[i].check(batch))
	}
	fast := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	for range 20 {
		first := s.next
		s.append(1000)
		s.tell(hub, first, 1000)
		fast.until(s.next)
		ringBytes, pageBytes := hub.Held()
		require.LessOrEqual(t, ringBytes, int64(rings))
		require.LessOrEqual(t, pageBytes, int64(pages))
	}
	for _, r := range never[:3] {
		r.until(s.next)
	}
	fast.sub.Close()
	for _, r := range never {
		r.sub.Close()
	}
	require.Eventually(t, func() bool {
		ringBytes, pageBytes := hub.Held()
		return ringBytes == 0 && pageBytes == 0
	}, timeout, time.Millisecond)
}

// G7: with a real tail, readers never get messages that were rolled back. They get the
// messages of parallel commits in the order of the offsets.
func TestG7TailToSubscribers(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	hub := startHub(t, replication.HubConfig{Pool: pool, RingMessages: 100})
	tail := replication.NewTail(replication.TailConfig{
		URL: address, Pool: pool, Logger: quiet, Sink: hub,
	})
	run(t, tail.Run)
	s := newStream(t, pool, "s")
	const writers, rounds = 6, 40
	readers := sync.WaitGroup{}
	for i := range 4 {
		readers.Go(func() {
			assert.NoError(t, s.readEverything(hub, writers*rounds*6, i))
		})
	}
	var writing sync.WaitGroup
	for i := range writers {
		writing.Go(func() {
			for n := range rounds {
				sql := write
				if (n+i)%3 == 0 {
					sql = copyIn
				}
				if n%5 == 0 {
					s.rollBack(3)
				}
				_, err := pool.Exec(ctx, sql, s.channel, 6, keys, 0)
				assert.NoError(t, err)
				if n == 20 && i == 0 {
					_, err := pool.Exec(ctx, killWalsender)
					assert.NoError(t, err)
				}
			}
		})
	}
	writing.Wait()
	readers.Wait()
}

// readEverything reads up to an offset, with an optional pause.
func (s *stream) readEverything(hub *replication.Hub, end domain.Offset, pace int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	sub, err := hub.Subscribe(ctx, domain.SubscribeRequest{Stream: s.name, Start: from(0)})
	if err != nil {
		return err
	}
	defer sub.Close()
	for r := (reader{t: s.t, sub: sub}); r.next < end; {
		batch, err := sub.Next(ctx, 0)
		if err != nil {
			return err
		}
		if err := r.check(batch); err != nil {
			return err
		}
		pause(ctx, pace)
	}
	return nil
}
