package commands_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// The name makes make test-hostile run it beside the tests of the guarantees G1 to G9, whose setting it checks.
func TestG1ToG9RunAsAHostedOwner(t *testing.T) {
	t.Parallel()
	var superuser, owner, refused bool
	require.NoError(t, dbtest.New(t).QueryRow(t.Context(), `
		select current_setting('is_superuser')::boolean,
		       (select nspowner = current_user::text::regrole from pg_namespace where nspname = 'leat'),
		       not has_function_privilege('pg_control_system()', 'execute') and to_regproc('hidden_pg_current_wal_lsn') is not null`,
	).Scan(&superuser, &owner, &refused))
	hostile := os.Getenv(dbtest.HostileEnv) != ""
	require.Equal(t, []bool{!hostile, true, hostile}, []bool{superuser, owner, refused})
}
