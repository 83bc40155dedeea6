package apptx_test

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"leat/api/client/inbox"
	"leat/api/client/pgtx"
	"leat/api/internal/apptx"
	"leat/migrations/dbtest"
)

// With pgx, the client intercepts these ends of the transaction.
func TestSQLReportsAnEndedTransaction(t *testing.T) {
	t.Parallel()
	ctx, db := t.Context(), stdlib.OpenDBFromPool(dbtest.NewEmpty(t))
	defer db.Close()
	box, err := inbox.NewSQL(pgtx.SQL(db), "billing", "public.inbox")
	require.NoError(t, err)
	require.NoError(t, box.Create(ctx))
	exec := func(tx *sql.Tx, statement string) error {
		_, err := tx.ExecContext(ctx, statement)
		return err
	}

	for name, effect := range map[string]func(*sql.Tx) error{
		"commits and goes on":      func(tx *sql.Tx) error { return errors.Join(tx.Commit(), exec(tx, "select 1")) },
		"commits in SQL and fails": func(tx *sql.Tx) error { return errors.Join(exec(tx, "commit"), errors.New("no order")) },
		"rolls back in SQL":        func(tx *sql.Tx) error { return exec(tx, "rollback") },
	} {
		_, err := box.Once(ctx, name, effect)
		require.ErrorIs(t, err, apptx.ErrPartialCommit, name)
	}

	_, err = box.Once(ctx, "order", (*sql.Tx).Rollback)
	require.ErrorContains(t, err, "use a savepoint")
	first, err := box.Once(ctx, "order", (*sql.Tx).Commit)
	require.NoError(t, err)
	require.True(t, first, "a commit at the very end stores the whole effect")

	_, err = box.Enter(ctx, db, "order")
	require.ErrorIs(t, err, apptx.ErrNoTransaction)
	_, err = box.Once(ctx, "outer", func(tx *sql.Tx) (err error) {
		first, err = box.Enter(ctx, tx, "order")
		return err
	})
	require.NoError(t, err)
	require.False(t, first)
	pruned, err := box.Prune(ctx, 0)
	require.NoError(t, err)
	require.EqualValues(t, 4, pruned)
}
