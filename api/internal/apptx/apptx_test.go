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
	box, err := apptx.NewInbox("billing", "public.inbox")
	require.NoError(t, err)
	require.NoError(t, box.Create(ctx, pool))
	once := func(kind, key string) bool {
		first, err := box.Once(ctx, pool, apptx.Entry{Kind: kind, Keys: []string{key}}, func(pgx.Tx) error { return nil })
		require.NoError(t, err)
		return first
	}

	require.True(t, once(apptx.MessageID, "17"))
	_, err = pool.Exec(ctx, "update public.inbox set at = at - interval '2 days'")
	require.NoError(t, err)
	require.True(t, once(apptx.BusinessKey, "17"))
	_, err = box.Prune(ctx, pool, 24*time.Hour)
	require.NoError(t, err)
	require.False(t, once(apptx.BusinessKey, "17"), "the key is younger than the message")

	_, err = box.Once(ctx, pool, apptx.Entry{Keys: []string{""}}, func(pgx.Tx) error { return nil })
	require.ErrorContains(t, err, "empty")

	_, err = apptx.Run(ctx, pool, func(tx pgx.Tx) error {
		require.NoError(t, apptx.ForHandler(tx).Commit(ctx))
		_ = apptx.ForHandler(tx).Rollback(ctx)
		return nil
	})
	require.ErrorContains(t, err, "rolled back", "one handler's commit does not excuse the next one's rollback")

	_, err = apptx.Run(ctx, pool, func(tx pgx.Tx) error {
		_, _ = tx.Exec(ctx, "commit and chain")
		return tx.Conn().Close(ctx)
	})
	require.ErrorIs(t, err, apptx.ErrPartialCommit)
}
