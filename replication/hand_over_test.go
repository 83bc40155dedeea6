package replication_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// fakeTail passes on the messages that are committed while it is live: late, in pieces, and
// sometimes twice. It omits the messages that are committed while it is interrupted.
type fakeTail struct {
	hub    *replication.Hub
	random *rand.Rand

	mu    sync.Mutex
	live  bool
	queue []func() // calls that are waiting
	wake  chan struct{}
	last  []func() // the most recent calls to the hub, kept to simulate duplicates
}

func (f *fakeTail) push(tell ...func()) {
	f.queue = append(f.queue, tell...)
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// turn begins or ends a connection.
func (f *fakeTail) turn(live bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.live = live
	if live {
		f.push(f.hub.Live)
		f.push(f.last...)
	} else {
		f.queue = nil
		f.push(f.hub.Interrupted)
	}
}

// commit runs a commit while the fake tail cannot connect or disconnect. It announces the messages before the commit if
// early is set, and otherwise after it.
func (f *fakeTail) commit(early bool, tell func(), commit func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !early {
		commit()
	}
	if f.live {
		f.push(tell)
		f.last = append(f.last[max(0, len(f.last)-5):], tell)
	}
	if early {
		commit()
	}
}

// run executes the fake tail's queued calls to the hub, in order, until ctx is done.
func (f *fakeTail) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.wake:
		}
		for {
			f.mu.Lock()
			if len(f.queue) == 0 {
				f.mu.Unlock()
				break
			}
			tell := f.queue[0]
			f.queue = f.queue[1:]
			f.mu.Unlock()
			tell()
			if f.random.IntN(3) == 0 {
				f.hub.Flush()
			}
			pause(ctx, f.random.IntN(3))
		}
		f.hub.Flush()
	}
}

// pause waits for up to n milliseconds.
func pause(ctx context.Context, n int) {
	if n > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(n) * time.Millisecond):
		}
	}
}

// G7: every subscriber gets every offset once and in order, while transactions commit and roll back, and the tail
// loses, repeats or delays messages. The ring buffers are very small, and some subscribers are slow or keep
// reconnecting.
func TestG7HandOverIsExact_Long(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	pool := dbtest.New(t)
	hub := startHub(t, replication.HubConfig{
		Pool: pool, RingMessages: 40, RingBytes: 30_000, RingsBytes: 70_000, PagesBytes: 200_000,
	})
	tail := &fakeTail{hub: hub, random: random, wake: make(chan struct{}, 1)}
	run(t, tail.run)
	streams := []*stream{newStream(t, pool, "x"), newStream(t, pool, "y"), newStream(t, pool, "z")}
	done := make(chan struct{}) // closed after all messages were written
	var readers sync.WaitGroup
	for _, s := range streams {
		for i := range 6 {
			readers.Go(func() { assert.NoError(t, s.readAll(hub, random, done, i)) })
		}
	}
	for range dbtest.Rounds(1500, 10_000) {
		s := streams[random.IntN(len(streams))]
		switch step := random.IntN(100); {
		case step < 3:
			tail.turn(true)
		case step < 6:
			tail.turn(false)
		case step < 10:
			s.rollBack(1 + random.IntN(5))
		case step < 12:
			hub.Poke(eventstore.AnyChannel)
		case step < 14:
			hub.Poke(s.channel)
		case step < 40:
			s.step(tail, copyIn, 1+random.IntN(60))
		default:
			s.step(tail, write, 1+random.IntN(15))
		}
		pause(ctx, random.IntN(2))
	}
	close(done)
	readers.Wait()
}

// step commits messages, which the tail announces.
func (s *stream) step(tail *fakeTail, sql string, n int) {
	first := s.next
	tell := func() {
		if sql == copyIn {
			tail.hub.Batch(s.channel, first, n)
			return
		}
		for _, m := range s.messages(first, n) {
			if tail.hub.Wants(s.channel, m.Offset+1) {
				tail.hub.Message(s.channel, m)
			}
		}
	}
	tail.commit(tail.random.IntN(2) == 0, tell, func() { s.commit(sql, n) })
}

// readAll reads the whole stream. Reader 0 is fast, other readers are slow, and the last
// readers subscribe again and again.
func (s *stream) readAll(hub *replication.Hub, random *rand.Rand, done <-chan struct{}, i int) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	r := &reader{t: s.t}
	for {
		sub, err := hub.Subscribe(ctx, domain.SubscribeRequest{Stream: s.name, Start: from(r.next), Window: 100 * (i % 2)})
		if err != nil {
			return err
		}
		for r.sub = sub; i < 4 || random.IntN(10) > 0; {
			batch, err := sub.Next(ctx, 200*time.Millisecond)
			if err == nil {
				err = r.check(batch)
			}
			if err == nil {
				err = sub.Ack(none, batch.Next.Offset-1)
			}
			if err != nil {
				return errors.Join(err, ctx.Err())
			}
			select {
			case <-done:
				if r.next == s.next {
					sub.Close()
					return nil
				}
			default:
			}
			pause(ctx, i*random.IntN(8))
		}
		sub.Close()
	}
}
