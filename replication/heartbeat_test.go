package replication_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/queries"
	"leat/replication"
)

// Idle members keep their partitions without a write to any cursor, for as long as their broker lives.
func TestIdleLeases_Long(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	stop := run(t, l.Run)
	idle := l.join(domain.SubscribeRequest{Partitions: 4, Start: earliest, Member: "idle"})
	text := func(sql string) (value string) {
		require.NoError(t, l.pool.QueryRow(ctx, sql).Scan(&value))
		return value
	}
	const cursorsSQL = `select string_agg(xmin || '/' || xmax, ' ' order by partition) from leat.point_cursors`
	const beatSQL = `select until::text from leat.lease_heartbeats`
	require.Eventually(t, func() bool {
		return text(`select bool_and(leased_until = 'infinity')::text from leat.point_cursors`) == "true"
	}, timeout, 50*time.Millisecond)
	cursors, beat := text(cursorsSQL), text(beatSQL)
	require.Eventually(t, func() bool { return text(beatSQL) != beat }, timeout, 50*time.Millisecond)
	require.Equal(t, cursors, text(cursorsSQL))
	holder := func() string {
		points, err := queries.New(l.pool).Points(ctx, "s")
		require.NoError(t, err)
		return points[0].Partitions[3].Member
	}
	require.Equal(t, "idle", holder())
	require.NoError(t, idle.Commit(ctx, map[int]domain.Offset{0: 4}))

	stop()
	broker := text(`update leat.lease_heartbeats set until = now() + interval '1 hour' returning broker`)
	require.Empty(t, l.another().join(domain.SubscribeRequest{Member: "early"}).Leases()[3], "the heartbeat has not ended yet")

	// A new process with the same id does not inherit the leases.
	l.Points = replication.NewPoints(replication.PointsConfig{Pool: l.pool, Logger: quiet, Broker: broker})
	l.running(t).join(domain.SubscribeRequest{Point: "second", Start: earliest})
	require.Eventually(t, func() bool { return holder() == "" }, timeout, 50*time.Millisecond)
	require.NotEmpty(t, l.another().join(domain.SubscribeRequest{Member: "late"}).Leases()[3])
	refused(t, domain.PointTaken, idle.Commit(ctx, map[int]domain.Offset{3: 4}))
}

// While no events are written, the broker's heartbeat must still extend the leases of idle members, and another
// member's request for a partition must be noticed in the next maintenance pass.
func TestIdleLeasesWhileTheLogIsStill(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	idle := l.join(domain.SubscribeRequest{Partitions: 16, Start: earliest})
	after := func(sql string, rounds int) {
		_, err := l.pool.Exec(ctx, sql)
		require.NoError(t, err)
		for range rounds {
			require.NoError(t, l.Tend(ctx))
		}
	}
	const settle = 3 // maintenance passes until the broker starts skipping full polls
	after(`insert into leat.lease_heartbeats select distinct (owner).broker, 0, now() + interval '1 hour' from leat.point_cursors;
		update leat.point_cursors set leased_until = 'infinity'`, settle)
	require.Len(t, idle.Leases(), 16)
	require.True(t, idle.IsAlive())

	after(`update leat.point_cursors set successor = row('other', 'other', 1000000) where partition = 5`, 1)
	require.NotContains(t, idle.Leases(), 5)

	after(`update leat.point_cursors set successor = null`, settle)
	require.Len(t, idle.Leases(), 16)
	after(`update leat.lease_heartbeats set until = now()`, 1)
	require.False(t, idle.IsAlive())
}
