package replication_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// The periodic flush does not run here, so only the test's own steps store the acks.
func TestAutomaticCommits(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	points := replication.NewPoints(replication.PointsConfig{Pool: pool, Logger: quiet})
	other := replication.NewPoints(replication.PointsConfig{Pool: pool, Logger: quiet})
	hub, s := startHub(t, replication.HubConfig{Pool: pool, Points: points}), newStream(t, pool, "s")
	s.append(22)
	number := func(sql string) (n int) {
		require.NoError(t, pool.QueryRow(ctx, sql).Scan(&n), sql)
		return n
	}
	const cursor, commits = `select min(next_offset) from leat.point_cursors where name = 'p'`, `select count(*) from leat.events where kind = 'point.committed'`
	subscribe := func(request domain.SubscribeRequest) (*replication.Subscription, domain.StreamBatch) {
		request.Start = from(0)
		sub := s.subscribe(hub, request)
		sub.Subscribed().AutoCommit()
		batch, err := next(ctx, sub)
		require.NoError(t, err)
		return sub, batch
	}

	sub, batch := subscribe(domain.SubscribeRequest{Point: "p", Pattern: "a"}) // the pattern matches offsets 0, 4, … 20
	require.Len(t, batch.Messages, 6)
	require.NoError(t, points.Tend(ctx))
	require.Zero(t, number(cursor), "a delivery is no commit")
	require.NoError(t, sub.Ack(none, 0))
	require.NoError(t, sub.Ack(none, 4))
	require.Zero(t, number(commits))
	require.NoError(t, points.Tend(ctx))
	require.Equal(t, []int{5, 1}, []int{number(cursor), number(commits)})

	require.NoError(t, sub.Ack(none, 8))
	points.Flush(ctx, "s", "p")
	require.Equal(t, 9, number(cursor), "a waiter at this broker")

	require.NoError(t, sub.Ack(none, 12))
	sub, _ = subscribe(domain.SubscribeRequest{Point: "p", Pattern: "a"})
	require.EqualValues(t, 13, sub.Subscribed().Next.Offset, "a reader that takes over")

	run(t, func(ctx context.Context) error { points.ServeWaiters(ctx); return nil })
	// A broker looks for waiters only for a second after an ack, because the periodic flush has stored it by then.
	keepAcking := func(offset domain.Offset) (stop func()) {
		require.NoError(t, sub.Ack(none, offset))
		return run(t, func(ctx context.Context) (err error) {
			for pause(ctx, 100); ctx.Err() == nil && err == nil; pause(ctx, 100) {
				err = sub.Ack(none, offset)
			}
			return err
		})
	}
	stop := keepAcking(16)
	require.Eventually(t, func() bool { other.Flush(ctx, "s", "p"); return number(cursor) == 17 }, timeout, 5*time.Millisecond, "a waiter at another broker")
	stop()
	stop = keepAcking(20)
	require.Equal(t, 1, number(`select leat.wait_for_point('s', 'p', 21, '1 min')::integer`), "a waiter in SQL, for a message that the pattern omits")
	stop()

	// A member of a group leaves, with one partition acked.
	member, batch := subscribe(domain.SubscribeRequest{Point: "g", Partitions: 2})
	if batch.Assigned {
		batch, _ = next(ctx, member)
	}
	require.NoError(t, member.Ack(batch.Leases[21], 21))
	member.Close()
	expired, cancel := context.WithDeadline(ctx, time.Now())
	defer cancel()
	_ = points.Tend(expired) // a failed maintenance pass must not lose the member's final commit
	require.NoError(t, points.Tend(ctx))
	require.Equal(t, 22, number(`select sum(next_offset) from leat.point_cursors where name = 'g'`))

	// An ack cannot undo a reset.
	sub, _ = subscribe(domain.SubscribeRequest{Point: "r"})
	require.NoError(t, other.Reset(ctx, "", "s", "r", from(1)))
	require.NoError(t, sub.Ack(none, 21))
	points.Flush(ctx, "s", "r")
	require.Equal(t, 1, number(`select next_offset from leat.point_cursors where name = 'r'`))
}
