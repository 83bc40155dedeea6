package migrations_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// A vacuum of a large table can take hours. An upgrade interrupts it, and writers continue while the upgrade waits for that.
func TestUpgradeInterruptsAutovacuum_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"autovacuum": "on", "autovacuum_naptime": "1s"})
	pool, err := pgxpool.New(t.Context(), server.URL())
	require.NoError(t, err)
	defer pool.Close()
	do(t, pool, "drop schema leat, leat_core cascade")
	_, err = run(t, pool, sqlFiles("00001_words.sql", "-- +goose Up\ncreate table leat.words (word text not null);"))
	require.NoError(t, err)
	do(t, pool, `alter table leat.words set (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
		insert into leat.words select repeat('x', 1000) from generate_series(1, 20000);
		select pg_stat_force_next_flush()`)
	const vacuums = `select count(*)::text from pg_stat_progress_vacuum where relid = 'leat.words'::regclass`
	require.Eventually(t, func() bool { return text(t, pool, vacuums) == "1" }, time.Minute, 20*time.Millisecond)

	upgraded := make(chan error, 1)
	go func() {
		_, err := run(t, pool, numbered)
		upgraded <- err
	}()
	for {
		select {
		case err := <-upgraded:
			require.NoError(t, err)
			return
		case <-time.After(20 * time.Millisecond):
			require.Equal(t, "0", text(t, pool, `select count(*)::text from pg_locks
				where relation = 'leat.words'::regclass and not granted and mode = 'AccessExclusiveLock'`), "writers would queue behind this lock")
		}
	}
}
