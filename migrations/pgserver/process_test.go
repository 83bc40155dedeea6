package pgserver_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

func TestFailedStartGivesTheReason_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	require.NoError(t, start(t, config(dir)).Stop(t.Context()))

	require.NoError(t, os.WriteFile(filepath.Join(dir, "pgdata/postgresql.auto.conf"), []byte("shared_bufers = 1GB\n"), 0o600))
	_, err := pgserver.Start(t.Context(), config(dir))
	require.ErrorContains(t, err, "shared_bufers", "a line with the severity LOG")

	require.NoError(t, os.WriteFile(filepath.Join(dir, "pgdata/postgresql.auto.conf"), nil, 0o600))
	require.NoError(t, os.Chmod(filepath.Join(dir, "pgdata/global/pg_control"), 0))
	_, err = pgserver.Start(t.Context(), config(dir))
	require.ErrorContains(t, err, "Permission denied", "a line without a severity")
}
