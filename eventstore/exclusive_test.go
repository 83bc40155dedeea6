package eventstore_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// A transaction that has passed by the gate may ask for it next. Queuing for its table would then be a deadlock.
func TestExclusiveWithGateWaitsForOtherTablesWithoutQueuing(t *testing.T) {
	t.Parallel()
	ctx, pool := t.Context(), dbtest.Borrow(t)
	read := func() pgx.Tx {
		tx, err := pool.Begin(ctx)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback(ctx) })
		_, err = tx.Exec(ctx, `select from leat.queue_runs`)
		require.NoError(t, err)
		return tx
	}
	var ended atomic.Bool
	earlier, done := read(), make(chan error, 1)
	go func() {
		done <- eventstore.ExclusiveWithGate(ctx, pool, time.Minute, []string{"leat.views_alive", "leat.queue_runs"}, func(pgx.Tx) error {
			assert.True(t, ended.Load(), "a transaction still uses the second table")
			return nil
		})
	}()
	require.Eventually(t, func() bool {
		var waits bool
		err := pool.QueryRow(ctx, `select exists (select from pg_stat_activity
			where datname = current_database() and state = 'idle' and query like '-- eventstore.tableLockHolders%')`).Scan(&waits)
		return assert.NoError(t, err) && waits
	}, time.Minute, 10*time.Millisecond)

	later := read()
	require.NoError(t, earlier.Rollback(ctx))
	_, err := later.Exec(ctx, `select pg_sleep(0.2); select from leat.views_alive`)
	require.NoError(t, err)
	ended.Store(true)
	require.NoError(t, later.Rollback(ctx))
	require.NoError(t, <-done)
}
