package apptx_test

import (
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api/internal/apptx"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m)) }

// These rules have no scenario in the list that all clients share.
func TestNoEffectIsLostOrRepeated(t *testing.T) {
	t.Parallel()
	ctx, pool := t.Context(), dbtest.NewEmpty(t)
	db := apptx.Pgx(pool)
	box, err := apptx.NewInbox("billing", "public.inbox")
	require.NoError(t, err)
	require.NoError(t, box.Create(ctx, db))
	once := func(kind, key string) bool {
		first, err := apptx.Once(ctx, box, db, apptx.Entry{Kind: kind, Keys: []string{key}}, func(pgx.Tx) error { return nil })
		require.NoError(t, err)
		return first
	}

	require.True(t, once(apptx.MessageID, "17"))
	_, err = pool.Exec(ctx, "update public.inbox set at = at - interval '2 days'")
	require.NoError(t, err)
	require.True(t, once(apptx.BusinessKey, "17"))
	_, err = box.Prune(ctx, db, 24*time.Hour)
	require.NoError(t, err)
	require.False(t, once(apptx.BusinessKey, "17"), "the key is younger than the message")

	_, err = apptx.Once(ctx, box, db, apptx.Entry{Keys: []string{""}}, func(pgx.Tx) error { return nil })
	require.ErrorContains(t, err, "empty")

	_, err = apptx.Run(ctx, db, func(tx *apptx.Tx) error {
		require.NoError(t, apptx.Share(ctx, tx, func(tx pgx.Tx) error { return tx.Commit(ctx) }))
		_ = apptx.Share(ctx, tx, func(tx pgx.Tx) error { return tx.Rollback(ctx) })
		return nil
	})
	require.ErrorContains(t, err, "rolled back", "one handler's commit does not excuse the next one's rollback")

	key := apptx.Entry{Keys: []string{"order"}}
	for way, rollBack := range map[string]func(pgx.Tx, string){
		"Exec":     func(tx pgx.Tx, sql string) { _, _ = tx.Exec(ctx, "select 1; "+sql) },
		"Query":    func(tx pgx.Tx, sql string) { rows, _ := tx.Query(ctx, sql); rows.Close() },
		"QueryRow": func(tx pgx.Tx, sql string) { _ = tx.QueryRow(ctx, "-- select\n"+sql).Scan() },
		"Conn":     func(tx pgx.Tx, sql string) { _, _ = tx.Conn().Exec(ctx, sql) },
		"Begin":    func(tx pgx.Tx, sql string) { inner, _ := tx.Begin(ctx); _, _ = inner.Exec(ctx, sql) },
		"SendBatch": func(tx pgx.Tx, sql string) {
			_ = tx.SendBatch(ctx, &pgx.Batch{QueuedQueries: []*pgx.QueuedQuery{{SQL: sql}}}).Close()
		},
	} {
		_, err = apptx.Once(ctx, box, db, key, func(tx pgx.Tx) error { rollBack(tx, "rollback and chain"); return nil })
		require.ErrorContains(t, err, "rolled back", way)
	}

	_, err = apptx.Once(ctx, box, db, key, func(tx pgx.Tx) error {
		_, _ = tx.Exec(ctx, "commit and chain")
		return tx.Conn().Close(ctx)
	})
	require.ErrorIs(t, err, apptx.ErrPartialCommit)
}
