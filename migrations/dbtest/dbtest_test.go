package dbtest_test

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) {
	functions := fstest.MapFS{"answer.sql": {Data: []byte(
		`create function leat.answer() returns int language sql as 'select 42'`)}}
	os.Exit(dbtest.Main(m, functions))
}

func TestNew(t *testing.T) {
	t.Parallel()
	for range 3 {
		t.Run("own", func(t *testing.T) {
			t.Parallel()
			pool := dbtest.New(t)
			_, err := pool.Exec(t.Context(), "create table leat.mine (id int)")
			require.NoError(t, err)
			var response int
			require.NoError(t, pool.QueryRow(t.Context(), "select leat.answer()").Scan(&response))
			require.Equal(t, 42, response)
		})
	}
}

func BenchmarkNew(b *testing.B) {
	for b.Loop() {
		dbtest.New(b)
	}
}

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
