package migrations_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// Earlier releases had an operator empty leat.users to regain access. The secrets of those users keep the upgraded database closed.
func TestUpgradeRemembersFormerUsers(t *testing.T) {
	t.Parallel()
	migration, err := os.ReadFile("00119_had_users.sql")
	require.NoError(t, err)
	pool := dbtest.New(t)
	for trace, want := range map[string]bool{
		`select`: false,
		`insert into leat.users (name, role) values ('ann', 'admin')`:         true,
		`insert into leat.passwords (user_name, hash) values ('ann', 'hash')`: true,
		`insert into leat.token_secrets (id, digest) values ('t', 'digest')`:  true,
	} {
		tx, err := pool.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Exec(t.Context(), `alter table leat.access drop had_users;`+trace+";\n"+string(migration))
		require.NoError(t, err)
		var got bool
		require.NoError(t, tx.QueryRow(t.Context(), `select had_users from leat.access`).Scan(&got))
		require.Equal(t, want, got, trace)
		require.NoError(t, tx.Rollback(t.Context()))
	}
}
