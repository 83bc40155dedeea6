package commands_test

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// manyKeys is the SQL arguments for a batch with 700 routing keys. Some keys share a lock, so publishing it takes about
// 500 append locks in a queue.
const manyKeys = `array_fill('x'::text, array[700]), array(select n::text from generate_series(1, 700) n)`

func fanoutToFIFO(t *testing.T, queues int) *pgxpool.Pool {
	t.Helper()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('all', 'exchange', 'fanout', '{}', 'test')`)
	exec(t, pool, `select leat_core.declare_channel('q' || n, 'queue', 'fifo', '{}', 'test') from generate_series(0, $1::integer) n`, queues)
	exec(t, pool, `select leat.declare_link('all', 'q' || n) from generate_series(1, $1::integer) n`, queues)
	return pool
}

func opened(t *testing.T, pool *pgxpool.Pool, sql string) pgx.Tx {
	t.Helper()
	tx, err := pool.Begin(ctx)
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback(ctx) })
	_, err = tx.Exec(ctx, sql)
	require.NoError(t, err, sql)
	return tx
}

func TestTransactionTakesBoundedLocks_Long(t *testing.T) {
	t.Parallel()
	pool := fanoutToFIFO(t, 4)
	for _, sql := range []string{
		`select leat.publish_batch('all', ` + manyKeys + `)`,
		`select leat.publish_batch('q' || q, ` + manyKeys + `) from generate_series(1, 4) q`,
		`select leat.ack('q' || q, array(select receipt from leat.poll('q' || q, 1000))) from generate_series(1, 4) q, generate_series(1, 2)`,
	} {
		var locks int
		tx := opened(t, pool, sql)
		require.NoError(t, tx.QueryRow(ctx, `select count(*) from pg_locks where pid = pg_backend_pid() and locktype = 'advisory'`).Scan(&locks))
		require.LessOrEqual(t, locks, 1024+10, sql)
		require.NoError(t, tx.Commit(ctx))
	}
	require.Zero(t, counted(t, pool, `select count(*) from leat_core.verify_views()`))
}

// The lock of a whole queue and the lock of a key exclude each other, so positions stay in commit order.
func TestG2LockOfAllKeys_Long(t *testing.T) {
	t.Parallel()
	dbtest.NoHostileLimit(t) // two open transactions publish to one queue
	pool := fanoutToFIFO(t, 3)
	const wide = `select leat.publish_batch('all', ` + manyKeys + `)`
	waits := func(sql string) bool {
		_, err := pool.Exec(ctx, `set local lock_timeout = '20ms'; `+sql)
		if err != nil {
			require.ErrorContains(t, err, "55P03")
		}
		return err != nil
	}
	busy := func(channel string) bool {
		return counted(t, pool, `select count(*) where (leat_core.write_messages((leat_core.live_channel('`+channel+`')).id, false,
			array(select n::text from generate_series(1, 700) n), array_fill('x'::bytea, array[700]))).statuses[1] = 'busy'`) == 1
	}

	tx := opened(t, pool, wide)
	require.True(t, waits(`select leat.publish('q2', 'x', '1')`))
	require.True(t, busy("q2"))
	require.False(t, waits(`select leat.publish('q0', 'x', '1')`), "the batch does not reach this queue")
	require.NoError(t, tx.Rollback(ctx))

	tx = opened(t, pool, `select leat.publish('q2', 'x', '1') from generate_series(1, 1100)`)
	require.True(t, waits(wide))
	require.True(t, busy("all"))
	require.False(t, waits(`select leat.publish('q2', 'x', '2')`), "one key, however often it is locked, leaves the others free")
	require.NoError(t, tx.Rollback(ctx))
}
