package pgserver_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// An operator moves a cluster aside, tries to restore a dump, and then puts the cluster back.
func TestClusterThatIsPutBack_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	pgdata, aside := filepath.Join(dir, "pgdata"), filepath.Join(dir, "aside")
	original := start(t, config(dir))
	_, err := ask(t.Context(), original.URL(), "select lo_from_bytea(4711, 'kept')::text")
	require.NoError(t, err)
	require.NoError(t, original.Stop(t.Context()))
	require.NoError(t, os.Rename(pgdata, aside))
	for range 2 { // a refusal changes nothing
		_, err = pgserver.Start(t.Context(), config(dir))
		require.ErrorContains(t, err, "has lost its database: pgdata is missing")
	}

	// A restore whose server does not start leaves the same files as one that is killed.
	broken := config(dir)
	broken.Settings["shared_bufers"] = "1GB"
	require.ErrorContains(t, pgserver.Restore(t.Context(), broken, os.DevNull, nil), "shared_bufers")
	for range 2 { // with the unfinished cluster, and without any
		_, err = pgserver.Start(t.Context(), config(dir))
		require.ErrorContains(t, err, "unfinished restore")
		require.NoError(t, os.RemoveAll(pgdata))
	}

	require.NoError(t, os.Rename(aside, pgdata))
	require.ErrorContains(t, pgserver.Restore(t.Context(), config(dir), os.DevNull, nil), "already has a database")
	back := start(t, config(dir))
	kept, err := ask(t.Context(), back.TCPURL(), "select encode(lo_get(4711), 'escape')")
	require.NoError(t, err, "the folder still has the password of this cluster")
	require.Equal(t, "kept", kept)

	// The cluster is not the folder's own, as after a major upgrade that has stopped after initdb.
	conn, err := pgx.Connect(t.Context(), back.URL()+"&dbname=postgres")
	require.NoError(t, err)
	_, err = conn.Exec(t.Context(), "drop database leat with (force)")
	require.NoError(t, errors.Join(err, conn.Close(t.Context()), back.Stop(t.Context())))
	_, err = pgserver.Start(t.Context(), config(dir))
	require.ErrorContains(t, err, "has no database leat")
}
