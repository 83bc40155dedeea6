package async_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/projections/async"
)

func requireVerified(t testing.TB, pool *pgxpool.Pool) {
	t.Helper()
	differences, err := async.Verify(t.Context(), pool, 5)
	require.NoError(t, err)
	for _, d := range differences {
		t.Errorf("the log has %s, the view %s", d.Log, d.View)
	}
}

// The planner cannot know how many rows the log gives, so no plan may depend on their fitting into memory.
func TestVerifyCanSpill(t *testing.T) {
	t.Parallel()
	tx, err := dbtest.Borrow(t).Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(t.Context())) }()
	_, err = tx.Exec(t.Context(), async.BeginVerifySQL)
	require.NoError(t, err)
	for projection, sql := range async.Verifiers {
		var plan string
		require.NoError(t, tx.QueryRow(t.Context(), "explain (format yaml) "+sql, 1, 0, 1000, 1, projection.Name()).Scan(&plan))
		require.Regexp(t, `"SetOp"\s+Strategy: "Sorted"`, plan, projection.Name())
		require.NotRegexp(t, `"SetOp"\s+Strategy: "Hashed"`, plan, projection.Name())
	}
}

func TestVerifyAndRepair(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	run(t, quick(t, pool))
	by := hand(t, pool)
	declareAll(t, by)
	r := rand.New(rand.NewPCG(1, 1))
	for range 120 {
		act(t, by, r)
	}
	caughtUp(t, pool)
	for change, projection := range map[string]string{
		`update leat.channel_minutes set acked = acked + 1`:  "statistics",
		`update leat.queue_depths set waiting = waiting + 1`: "statistics",
		`delete from leat.consumer_activity`:                 "consumers",
		`update leat.failing_keys set dead = dead + 1`:       "failures",
	} {
		do(t, pool, change)
		differences, err := async.Verify(t.Context(), pool, 1)
		require.NoError(t, err)
		require.Len(t, differences, 1, change)
		require.Equal(t, projection, differences[0].Projection)
		require.NoError(t, async.Repair(t.Context(), pool))
		require.Eventually(t, func() bool {
			var building bool
			return pool.QueryRow(t.Context(), `select bool_or(state = 'building') from leat.projections`).Scan(&building) == nil && !building
		}, time.Minute, 10*time.Millisecond)
		caughtUp(t, pool)
		requireEqual(t, pool)
	}
}
