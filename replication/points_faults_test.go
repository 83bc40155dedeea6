package replication_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
	"leat/replication"
)

// Points work through a transaction pooler, in each pgx mode that does not keep
// prepared statements.
func TestPointsThroughPoolers(t *testing.T) {
	t.Parallel()
	for _, mode := range []pgx.QueryExecMode{
		pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec,
	} {
		t.Run(mode.String(), func(t *testing.T) {
			t.Parallel()
			_, url := dbtest.NewURL(t)
			config, err := pgxpool.ParseConfig(url)
			require.NoError(t, err)
			config.ConnConfig.DefaultQueryExecMode = mode
			config.AfterRelease = func(conn *pgx.Conn) bool {
				_, err := conn.Exec(ctx, "discard all", pgx.QueryExecModeSimpleProtocol)
				return err == nil
			}
			pool, err := pgxpool.NewWithConfig(ctx, config)
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			declareStream(t, pool)
			l := lab{t, pool, replication.NewPoints(replication.PointsConfig{Pool: pool, Logger: quiet})}
			usePoints(t, l)
		})
	}
}

// usePoints runs each statement once.
func usePoints(t *testing.T, l lab) {
	t.Helper()
	l.publish(20)
	l.declare("alone", domain.Start{Kind: domain.StartTime, Time: time.Now().Add(-time.Hour)})
	require.NoError(t, l.Commit(ctx, "it's me", "s", "alone", none, domain.StreamPosition{Epoch: l.epoch(), Offset: 4}))
	refused(t, domain.CommitBehind, l.Commit(ctx, "", "s", "alone", none, domain.StreamPosition{Offset: 3}))

	m := l.join(domain.SubscribeRequest{Partitions: 4, Start: earliest, Member: `a'\"`, Actor: "me"})
	require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: 1, 3: 2}))
	_, err := l.pool.Exec(ctx, `
		update leat.point_cursors set owner = row('dead', 'x', 1), lease = nextval('leat.position_seq'), leased_until = now() - interval '1 s'
		where name = 'p' and partition > 1`)
	require.NoError(t, err)
	stop := run(t, l.Run)
	require.Eventually(t, func() bool { return counts(l.shares())[m.Name()] == 4 }, timeout, time.Millisecond, "the dead one is gone")
	points, err := queries.New(l.pool).Points(ctx, "s")
	require.NoError(t, err)
	require.Len(t, points, 2)
	require.Equal(t, m.Name(), points[1].Partitions[3].Member)
	m.Leave()
	began := time.Now()
	stop()
	if time.Since(began) >= replication.LeaveTimeout { // a broker that stops does not wait longer for a busy server
		require.Eventually(t, func() bool { return l.Tend(ctx) == nil && l.holders() == 0 }, timeout, 10*time.Millisecond)
	}
	require.Zero(t, l.holders(), "the last word of a broker that stops")
	require.NoError(t, l.Reset(ctx, "me", "s", "p", at(3)))
	require.NoError(t, l.Delete(ctx, "me", "s", "p"))
}

// G9: a transaction locks a point for a long time. Other points of the broker's members are
// not affected, and neither are the renewals of leases. A commit that needs the lock waits
// as long as its caller does, without a delay for other commits.
func TestG9HeldPoint(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	held := l.join(domain.SubscribeRequest{Point: "held", Start: earliest})
	other := l.join(domain.SubscribeRequest{Point: "other", Start: earliest})
	release := l.hold(`select from leat.points where name = 'held' for update`)
	sign := func() (until time.Time) {
		require.NoError(t, l.pool.QueryRow(ctx, `select e.until from leat.point_cursors c, leat_core.lease_end(c.owner, c.leased_until) e where c.name = 'other'`).Scan(&until))
		return until
	}
	until := sign()
	require.Eventually(t, func() bool { return sign().After(until) }, timeout, 10*time.Millisecond)
	require.NoError(t, other.Commit(ctx, map[int]domain.Offset{0: 3}))
	third := l.join(domain.SubscribeRequest{Point: "other"})
	require.EqualValues(t, 4, nextOf(t, third))
	require.NoError(t, held.Commit(ctx, map[int]domain.Offset{0: 3}), "a commit needs the position only")
	release()

	release = l.hold(`select from leat.point_cursors where name = 'held' for update`)
	waits := make(chan error, 2)
	go func() { waits <- held.Commit(ctx, map[int]domain.Offset{0: 6}) }()
	go func() { waits <- l.Commit(ctx, "", "s", "held", none, domain.StreamPosition{Offset: 5}) }()
	for last := range domain.Offset(6) {
		require.NoError(t, third.Commit(ctx, map[int]domain.Offset{0: 4 + last}), "others need not wait")
	}
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	// A commit that times out may still be applied, so this one uses the same offset as the commit that is still
	// waiting.
	require.ErrorIs(t, held.Commit(short, map[int]domain.Offset{0: 6}), context.DeadlineExceeded)
	require.Empty(t, waits)
	release()
	for range 2 {
		if err := <-waits; err != nil {
			refused(t, domain.CommitBehind, err) // the commit of the lower offset fails if it ran second
		}
	}
	require.Equal(t, []domain.Offset{7}, l.positions("held"))
	l.verify()
	held.Leave()
	third.Leave()
}

// G9, for groups: in a commit for many partitions, only the locked ones wait. The others
// keep their new positions. A commit for all partitions is made completely or not at all.
func TestG9HeldPartition(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	m := l.join(domain.SubscribeRequest{Partitions: 3, Start: earliest})
	release := l.hold(`select from leat.point_cursors where partition = 1 for update`)
	waits := make(chan error, 2)
	go func() { waits <- m.Commit(ctx, map[int]domain.Offset{0: 3, 1: 4, 2: 5}) }()
	require.Eventually(t, func() bool { return slices.Equal(l.positions("p"), []domain.Offset{4, 0, 6}) }, timeout, time.Millisecond)
	go func() { waits <- l.commit(8) }()
	require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: 6}))
	refused(t, domain.CommitBehind, m.Commit(ctx, map[int]domain.Offset{2: 2}))
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, l.Commit(short, "", "s", "p", none, domain.StreamPosition{Offset: 7}), context.DeadlineExceeded)
	require.Equal(t, []domain.Offset{7, 0, 6}, l.positions("p"))
	require.Empty(t, waits)
	release()
	for range 2 {
		if err := <-waits; err != nil {
			refused(t, domain.CommitBehind, err) // partition 1's commit fails if the commit for all partitions ran first
		}
	}
	require.Equal(t, []domain.Offset{9, 9, 9}, l.positions("p"))
	l.verify()
}

// G9: a commit that waits for a cursor is refused if another member takes the cursor
// meanwhile.
func TestG9HeldByTaker(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	m := l.join(domain.SubscribeRequest{Start: earliest})
	tx, err := l.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, `select from leat.point_cursors for update`)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `update leat.point_cursors set owner = row('other', 'x', 1), lease = nextval('leat.position_seq')`)
	require.NoError(t, err)
	waits := make(chan error, 1)
	go func() { waits <- m.Commit(ctx, map[int]domain.Offset{0: 3}) }()
	require.Never(t, func() bool { return len(waits) > 0 }, 100*time.Millisecond, 10*time.Millisecond)
	require.NoError(t, tx.Commit(ctx))
	refused(t, domain.PointTaken, <-waits)
	require.Equal(t, []domain.Offset{0}, l.positions("p"))
}

// When many callers cancel their commits, every caller that keeps waiting must still get a response.
func TestCommitsOfThoseWhoLeave(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(500)
	l.declare("p", earliest)
	var group sync.WaitGroup
	for offset := range domain.Offset(500) {
		group.Go(func() {
			leaving, cancel := context.WithCancel(ctx)
			defer cancel()
			if offset%2 == 0 {
				time.AfterFunc(time.Duration(offset%10)*time.Millisecond, cancel)
			}
			err := l.Commit(leaving, "", "s", "p", none, domain.StreamPosition{Offset: offset})
			behind := errors.Is(err, &domain.Error{Code: domain.CommitBehind})
			if err != nil && !behind && !errors.Is(err, context.Canceled) {
				l.t.Error(err)
			}
		})
	}
	group.Wait()
	require.Equal(t, []domain.Offset{500}, l.positions("p"))
	require.Eventually(t, func() bool { return l.Waiting() == 0 }, timeout, time.Millisecond)
}

// A broker was suspended for longer than its leases. Its members have lost their
// partitions, and join the group again. If another consumer has taken a point, the
// membership ends.
func TestSleepingBroker(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	other := l.another().running(t)
	l.publish(100)
	member := l.join(domain.SubscribeRequest{Partitions: 4, Start: earliest, Member: "sleeper"})
	alone := l.join(domain.SubscribeRequest{Point: "alone", Start: earliest})
	taken := l.join(domain.SubscribeRequest{Point: "taken", Start: earliest})
	before := alone.Leases()
	// This broker is suspended, and the lease of its member has ended.
	_, err := l.pool.Exec(ctx, `update leat.point_cursors set leased_until = now() - interval '1 s'`)
	require.NoError(t, err)
	newer := other.join(domain.SubscribeRequest{Member: "newer"})
	require.Len(t, newer.Leases(), 4)
	for p := range newer.Leases() {
		require.NoError(t, newer.Commit(ctx, map[int]domain.Offset{p: 9}))
	}
	takes := other.join(domain.SubscribeRequest{Point: "taken"})
	refused(t, domain.PointTaken, member.Commit(ctx, map[int]domain.Offset{0: 50}))

	run(t, l.Run) // the suspended broker resumes
	refused(t, domain.PointTaken, ends(t, taken))
	require.Equal(t, map[int]domain.Offset{0: 0}, must(takes.Next()))
	require.Eventually(t, func() bool {
		gets, gives := member.Leases(), newer.Leases() // the newer member gives up two partitions
		return len(gets) == 2 && len(gives) == 2
	}, timeout, time.Millisecond)
	for p, next := range must(member.Next()) {
		require.EqualValues(t, 10, next, "of partition %d: behind what the other has committed", p)
	}
	require.Equal(t, before, alone.Leases(), "nobody else had it: it reads on")
	shares := counts(l.shares())
	require.Equal(t, []string{"newer", "sleeper"}, slices.Sorted(maps.Keys(shares))[:2])
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
