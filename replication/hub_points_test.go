package replication_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/migrations/dbtest"
	"leat/replication"
)

// pointsHub returns a hub with points, with its own database and a stream.
func pointsHub(t testing.TB) (*replication.Hub, *stream) {
	t.Helper()
	pool := dbtest.Borrow(t)
	points := replication.NewPoints(replication.PointsConfig{Pool: pool, Logger: quiet})
	run(t, points.Run)
	return startHub(t, replication.HubConfig{Pool: pool, Points: points}), newStream(t, pool, "s")
}

func (s *stream) at(n domain.Offset) *domain.StreamPosition {
	return &domain.StreamPosition{Epoch: s.epoch, Offset: n}
}

// G7: a subscriber resumes after its last commit. Messages that were only delivered or
// acked come again.
func TestResumesBehindCommit(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	s.append(10)
	earliest := domain.SubscribeRequest{Point: "p", Start: domain.Start{Kind: domain.StartEarliest}, Window: 5}
	sub := s.subscribe(hub, earliest)
	require.False(t, sub.Subscribed().Resumed)
	require.Equal(t, "p", sub.Subscribed().Point)
	read(t, sub).until(5)
	require.NoError(t, sub.Commit(ctx, none, *s.at(2)))
	require.NoError(t, sub.Ack(none, 4))
	sub.Close()

	sub = s.subscribe(hub, domain.SubscribeRequest{Point: "p"}) // the point's position takes precedence over latest
	require.True(t, sub.Subscribed().Resumed)
	require.Equal(t, *s.at(3), sub.Subscribed().Next)
	read(t, sub).until(10)
	requireCode(t, sub.Commit(ctx, none, *s.at(10)), domain.OffsetAhead, s.at(10))
	requireCode(t, sub.Commit(ctx, none, *s.at(1)), domain.CommitBehind, s.at(3))
	requireCode(t, sub.Commit(ctx, none, domain.StreamPosition{Epoch: s.epoch + 1, Offset: 5}), domain.EpochChanged, s.at(3))
	require.NoError(t, sub.Commit(ctx, none, domain.StreamPosition{Offset: 9}))

	newer := s.subscribe(hub, domain.SubscribeRequest{Point: "p"})
	require.Equal(t, *s.at(10), newer.Subscribed().Next)
	_, err := next(ctx, sub)
	requireCode(t, err, domain.PointTaken, nil)
	requireCode(t, sub.Commit(ctx, none, *s.at(9)), domain.PointTaken, nil)
}

// While a point is paused, its readers get no messages but can commit. They continue when it is resumed, even through
// another broker.
func TestPausedPoint(t *testing.T) {
	t.Parallel()
	for _, partitions := range []int{1, 4} {
		hub, s := pointsHub(t)
		other := replication.NewPoints(replication.PointsConfig{Pool: s.pool, Logger: quiet})
		s.append(10)
		// With the same member name, the second subscription takes over all partitions at once, even if they are not released yet.
		request := domain.SubscribeRequest{Point: "p", Member: "m", Partitions: partitions, Start: from(0), Window: 3}
		sub := s.subscribe(hub, request)
		read(t, sub).until(3)
		require.NoError(t, other.Pause(ctx, "ann", "s", "p", "the bank is down"))
		require.Eventually(t, func() bool { return replication.Paused(sub) }, timeout, time.Millisecond)
		require.NoError(t, commitAll(ctx, sub, *s.at(2)))
		for range 3 {
			batch, err := sub.Next(ctx, time.Millisecond)
			require.NoError(t, err)
			require.Empty(t, batch.Messages)
		}

		sub.Close()
		sub = s.subscribe(hub, request)
		batch, err := sub.Next(ctx, time.Millisecond)
		require.NoError(t, err)
		require.Empty(t, batch.Messages, "a new reader")
		resumed := make(chan error, 1)
		time.AfterFunc(10*time.Millisecond, func() { resumed <- other.Pause(ctx, "ann", "s", "p", "") })
		r := read(t, sub)
		r.next = 3
		r.until(6)
		require.NoError(t, <-resumed)
	}
}

// A message that was processed on an earlier connection, and is committed on this one, is not redelivered.
func TestCommitAheadOfDelivery(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	s.append(10)
	sub := s.subscribe(hub, domain.SubscribeRequest{Point: "p", Start: from(0), Window: 3})
	r := read(t, sub)
	r.until(3)
	require.NoError(t, sub.Commit(ctx, none, *s.at(6)))
	r.next = 7
	r.until(10)
}

// When a commit moves a subscription ahead, prefetched pages that it has skipped must not delay the next delivery.
func TestCommitAheadOfPages(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	s.append(4000)
	sub := s.subscribe(hub, domain.SubscribeRequest{Point: "p", Start: from(0), Window: 3})
	r := read(t, sub)
	r.until(3)
	both := false // both pages have been read
	for waited := false; !waited; {
		waiting, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		_, err := sub.Next(waiting, 0) // Next takes the fetched page, but the flow-control window is full
		cancel()
		require.ErrorIs(t, err, context.DeadlineExceeded)
		waited = both
		_, held := hub.Held()
		both = held > 2*(1000*400-readbudget.Allowance)
	}
	committed := make(chan error, 1)
	time.AfterFunc(50*time.Millisecond, func() { committed <- sub.Commit(ctx, none, *s.at(1500)) }) // commit while Next is waiting
	r.next = 1501
	r.until(1504)
	require.NoError(t, <-committed)
}

func TestSubscribeRefusesPoints(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	s.append(10)
	for _, request := range []domain.SubscribeRequest{
		{Partitions: 2}, {Member: "m"}, {Point: ".."}, {Point: "p", Partitions: 65}, {Point: "p", Start: from(-1)},
	} {
		request.Stream = "s"
		_, err := hub.Subscribe(ctx, request)
		requireCode(t, err, domain.InvalidField, nil)
	}
	_, err := hub.Subscribe(ctx, domain.SubscribeRequest{Stream: "s", Point: "p", Start: from(11)})
	requireCode(t, err, domain.OffsetAhead, s.at(10))
	sub := s.subscribe(hub, domain.SubscribeRequest{})
	requireCode(t, sub.Commit(ctx, none, *s.at(0)), domain.PointNotFound, nil)
}

// consumer is a member of a group, with the data that the test needs.
type consumer struct {
	*replication.Subscription
	delivered []delivered // delivered and not committed
}

type delivered struct {
	offset domain.Offset
	by     domain.Lease
}

// crowd has the messages that all members of a group have received and committed.
type crowd struct {
	random *rand.Rand

	mu        sync.Mutex
	got       map[domain.Offset]int
	committed map[domain.Offset]bool
	again     int // number of messages that came more than once
}

// take records a delivered batch, and returns an error if it redelivers a committed message. A message whose commit is
// still in flight does not count as committed.
func (g *crowd) take(c *consumer, batch domain.StreamBatch) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, m := range batch.Messages {
		c.delivered = append(c.delivered, delivered{m.Offset, batch.Leases[i]})
		if string(m.Payload) != payload(m.Offset) {
			return fmt.Errorf("message %d has payload %q", m.Offset, m.Payload)
		}
		if g.committed[m.Offset] {
			return fmt.Errorf("message %d comes although it was committed", m.Offset)
		}
		if g.got[m.Offset]++; g.got[m.Offset] > 1 {
			g.again++
		}
	}
	return nil
}

// commit commits the messages of one partition up to a random one.
func (g *crowd) commit(ctx context.Context, c *consumer) error {
	if len(c.delivered) == 0 {
		return nil
	}
	last := c.delivered[g.random.IntN(len(c.delivered))]
	err := c.Commit(ctx, last.by, domain.StreamPosition{Offset: last.offset})
	lost := errors.Is(err, &domain.Error{Code: domain.PointTaken})
	if err != nil && !lost {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	c.delivered = slices.DeleteFunc(c.delivered, func(d delivered) bool {
		done := d.by == last.by && d.offset <= last.offset
		if done && !lost {
			g.committed[d.offset] = true
		}
		return done
	})
	return nil
}

// consume runs a member for some time.
func (g *crowd) consume(ctx context.Context, hub *replication.Hub, i int) error {
	sub, err := hub.Subscribe(ctx, domain.SubscribeRequest{
		Stream: "s", Point: "g", Partitions: 8, Start: from(0), Window: 50 * g.random.IntN(3), Member: fmt.Sprint("m", i),
	})
	if err != nil {
		return err
	}
	defer sub.Close()
	c := &consumer{Subscription: sub}
	for range 5 + g.random.IntN(60) {
		batch, err := sub.Next(ctx, 50*time.Millisecond)
		if err != nil {
			return err
		}
		if batch.Assigned { // other members get these messages now
			c.delivered = slices.DeleteFunc(c.delivered, func(d delivered) bool { return !slices.Contains(batch.Held, d.by) })
		}
		if err := errors.Join(g.take(c, batch), g.commit(ctx, c)); err != nil {
			return err
		}
	}
	return nil
}

// G7: members of a group join and leave. Together they get every message, and no committed message is redelivered.
func TestG7GroupSharesStream(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	hub, s := pointsHub(t)
	tail := &fakeTail{hub: hub, random: random, wake: make(chan struct{}, 1)}
	run(t, tail.run)
	tail.turn(true)
	g := &crowd{random: random, got: map[domain.Offset]int{}, committed: map[domain.Offset]bool{}}
	var members sync.WaitGroup
	done := make(chan struct{})
	working, cancel := context.WithTimeout(ctx, 4*time.Minute)
	defer cancel()
	for i := range 4 {
		members.Go(func() {
			for working.Err() == nil {
				if !assert.NoError(t, g.consume(working, hub, i)) {
					return
				}
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}
	const messages = 4000
	for s.next < messages {
		s.step(tail, write, 1+random.IntN(20))
		pause(ctx, random.IntN(2))
	}
	all := func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(g.got) == int(s.next)
	}
	require.Eventually(t, all, 2*time.Minute, 10*time.Millisecond)
	close(done)
	members.Wait()
	t.Logf("%d messages, %d again", s.next, g.again)

	// The last member gets the rest, and commits everything.
	sub := s.subscribe(hub, domain.SubscribeRequest{Point: "g"})
	c := &consumer{Subscription: sub}
	require.Eventually(t, func() bool {
		batch, err := sub.Next(ctx, soon)
		require.NoError(t, err)
		require.NoError(t, g.take(c, batch))
		require.NoError(t, g.commit(ctx, c))
		var behind int
		err = s.pool.QueryRow(ctx, `select count(*) from leat.point_cursors where name = 'g' and next_offset < $1`, s.next).Scan(&behind)
		require.NoError(t, err)
		return behind == 0
	}, timeout, time.Millisecond, "also where no message comes for long")
}

// A member commits past the messages that its pattern omits, so another pattern would lose them for the group.
func TestGroupRefusesAnotherPattern(t *testing.T) {
	t.Parallel()
	hub, s := pointsHub(t)
	request := func(member, pattern string) domain.SubscribeRequest {
		return domain.SubscribeRequest{Stream: s.name, Point: "p", Partitions: 2, Member: member, Pattern: pattern}
	}
	s.subscribe(hub, request("old", "a.#"))
	_, err := hub.Subscribe(ctx, request("new", ""))
	requireCode(t, err, domain.PointConflict, nil)
	s.subscribe(hub, request("old", "#")) // a new pattern is allowed here, because this replaces the only member
	s.subscribe(hub, request("new", ""))
	_, err = hub.Subscribe(ctx, request("third", "a.#"))
	requireCode(t, err, domain.PointConflict, nil)
}

// If a member commits manually and leaves at once, its partition's cursor still advances past the messages of other
// partitions.
func TestGroupPassesOthersWhenItLeaves(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	hub := startHub(t, replication.HubConfig{Pool: l.pool, Points: l.Points})
	_, err := l.pool.Exec(ctx, `select leat.publish_batch('s', '{1,1,1}'::text[], '{a,b,c}')`) // the keys hash to partitions 0, 1 and 2
	require.NoError(t, err)
	sub, err := hub.Subscribe(ctx, domain.SubscribeRequest{Stream: "s", Point: "p", Partitions: 4, Start: from(0)})
	require.NoError(t, err)
	batch, err := next(ctx, sub)
	require.NoError(t, err)
	require.Len(t, batch.Messages, 3)
	require.NoError(t, l.Commit(ctx, "", "s", "p", batch.Leases[0], domain.StreamPosition{}))
	sub.Close()
	require.NoError(t, l.Tend(ctx))
	require.Equal(t, []domain.Offset{3, 0, 0, 3}, l.positions("p"))
}
