package eventstore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// sessionDuring returns a session that first reads the log while change commits. It stops that session after it has listed
// the partitions, and before it has their bounds, by locking the catalog that holds them.
func sessionDuring(t *testing.T, pool *pgxpool.Pool, change string) *pgx.Conn {
	t.Helper()
	ctx := t.Context()
	session, err := pgx.ConnectConfig(ctx, pool.Config().ConnConfig)
	require.NoError(t, err)
	t.Cleanup(func() { _ = session.Close(ctx) })
	// Fill the session's other caches, so that it does not stop earlier.
	_, err = session.Exec(ctx, `
		create temp table other (position bigint) partition by range (position);
		create temp table other_1 partition of other default;
		select count(*) from other;
		select count(*) from only leat.events`)
	require.NoError(t, err)

	tx, err := pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, change+`; lock table pg_catalog.pg_class`)
	require.NoError(t, err)
	read := make(chan error, 1)
	go func() {
		_, err := session.Exec(ctx, `select count(*) from leat.events`)
		read <- err
	}()
	require.Eventually(t, func() bool {
		var waits bool
		return tx.QueryRow(ctx, `select pg_blocking_pids($1) <> '{}'`, session.PgConn().PID()).Scan(&waits) == nil && waits
	}, time.Minute, 5*time.Millisecond)
	require.NoError(t, tx.Commit(ctx))
	require.NoError(t, <-read)
	return session
}

// A partition that gets events as soon as it is attached is visible to every session, even to one that was reading the
// list of partitions at that moment.
func TestEverySessionSeesANewPartition_Long(t *testing.T) {
	t.Parallel()
	const (
		restore = `update leat.home set timeline = 0; select leat_core.notice_restore(false)`
		appends = `select leat_core.append('access.denied', null, 'test')`
	)
	for name, c := range map[string]struct {
		before, change string
		ofBroker       bool // the session is a new connection of the broker
		locked         int  // how many checks find the log locked
	}{
		"a broker's connection after a restore":  {change: restore, ofBroker: true},
		"an application's after a restore":       {change: restore},
		"after maintenance has held the lock":    {change: restore, locked: 2},
		"after the partition in use was dropped": {before: `drop table leat.events_1`, change: `select leat.make_partitions();` + appends},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			pool := dbtest.New(t)
			store := eventstore.New(pool)
			require.NoError(t, store.Maintain(ctx))
			_, err := pool.Exec(ctx, c.before)
			require.NoError(t, err)
			session := sessionDuring(t, pool, c.change)

			maintenance, err := pool.Begin(ctx)
			require.NoError(t, err)
			defer func() { _ = maintenance.Rollback(ctx) }()
			_, err = maintenance.Exec(ctx, `lock table only leat.events in share update exclusive mode`)
			require.NoError(t, err)
			for range c.locked { // two timeouts outlast the window that the first check opens
				require.NoError(t, store.NoticeRestore(ctx, false))
			}
			require.NoError(t, maintenance.Rollback(ctx))

			if c.ofBroker {
				require.NoError(t, store.NoticeRestoreOn(ctx, session))
			} else {
				require.NoError(t, store.NoticeRestore(ctx, false))
			}
			var events int
			require.NoError(t, session.QueryRow(ctx, `select count(*) from leat.events`).Scan(&events))
			require.Equal(t, 1, events)
			_, err = session.Exec(ctx, appends)
			require.NoError(t, err)
		})
	}
}

// A reload makes every session plan again, so the log's ordinary growth causes none.
func TestOrdinaryRolloverReloadsNothing(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	store := eventstore.New(pool)
	require.NoError(t, store.ExtendLog(t.Context()))
	const lastAltered = `select xmin::text from pg_attribute where attrelid = 'leat.events'::regclass and attname = 'payload'`
	before := one[string](t, pool, lastAltered)
	for range 3 {
		require.NoError(t, store.NoticeRestore(t.Context(), false))
		one[int64](t, pool, `select setval('leat.position_seq', min(low)) from leat.partitions where low > leat_core.settled_position() + 1`)
		require.NoError(t, store.ExtendLog(t.Context()))
	}
	require.Equal(t, before, one[string](t, pool, lastAltered))

	one[bool](t, pool, `update leat.home set timeline = 0 returning true`)
	require.NoError(t, store.NoticeRestore(t.Context(), false))
	require.NotEqual(t, before, one[string](t, pool, lastAltered), "a restore causes one")
}

// A session that plans with a snapshot from before partitions were closed gets a plan that locks them all. The next
// maintenance invalidates that plan.
func TestPlansFromAnOldSnapshotAreRenewed(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.New(t)
	dbtest.Age(t, pool, 4)
	_, err := pool.Exec(ctx, `delete from leat.closed_partitions`)
	require.NoError(t, err)
	store := eventstore.New(pool)
	session, err := pool.Acquire(ctx)
	require.NoError(t, err)
	defer session.Release()
	locksFirstPartition := func(afterSnapshot func(context.Context) error) (locked bool) {
		require.NoError(t, pgx.BeginTxFunc(ctx, session, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
			var last int64
			return errors.Join(
				tx.QueryRow(ctx, `select 0`).Scan(&last),
				afterSnapshot(ctx),
				tx.QueryRow(ctx, `select max(position) from leat_core.active_events()`).Scan(&last),
				tx.QueryRow(ctx, `select exists (select from pg_locks where pid = pg_backend_pid() and relation = 'leat.events_1'::regclass)`).Scan(&locked))
		}))
		return locked
	}
	require.True(t, locksFirstPartition(store.Maintain))
	require.NoError(t, store.Maintain(ctx))
	require.False(t, locksFirstPartition(func(context.Context) error { return nil }))
}
