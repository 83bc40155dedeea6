package queries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/queries"
)

// Finding a catalog snapshot reads all of its pages, so a page of revisions must not do that for each change.
func TestRevisionsFindEachSnapshotOnce(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	const snapshots = 2
	var positions []int64
	for i := range snapshots {
		_, err := pool.Exec(t.Context(), `select leat_core.snapshot_catalog(null)`)
		require.NoError(t, err)
		var declared []int64
		require.NoError(t, pool.QueryRow(t.Context(), `
			select array_agg(leat_core.append('vhost.declared', null, 'test', null, jsonb_build_object('vhost', concat($1::integer, '-', n))))
			from generate_series(1, 20) n`, i).Scan(&declared))
		positions = append(positions, declared...)
	}

	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(t.Context())) }()
	_, err = tx.Exec(t.Context(), `set local track_functions = 'pl'`)
	require.NoError(t, err)
	found, err := tx.Exec(t.Context(), queries.Statements["queries.snapshotStates"], positions)
	require.NoError(t, err)
	require.EqualValues(t, len(positions), found.RowsAffected(), "each declaration is known to be a creation")
	var searches int
	require.NoError(t, tx.QueryRow(t.Context(), `select pg_stat_get_xact_function_calls('leat_core.catalog_snapshot'::regproc)`).Scan(&searches))
	require.Equal(t, 2*snapshots, searches, "one search finds a snapshot, and one checks the log after it")
}
