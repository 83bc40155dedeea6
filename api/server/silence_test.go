package server

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

func TestUnlessSilent(t *testing.T) {
	t.Parallel()
	url := dbtest.URL(dbtest.NewEmpty(t))
	watch := func(after time.Duration, work func(context.Context, *pgx.Conn) error) error {
		conn, err := pgx.Connect(t.Context(), url)
		require.NoError(t, err)
		defer conn.Close(t.Context())
		return unlessSilent(t.Context(), url, after, func(ctx context.Context, s *silence) error {
			require.NoError(t, s.add(ctx, conn))
			return work(ctx, conn)
		})
	}
	require.ErrorIs(t, watch(100*time.Millisecond, func(ctx context.Context, conn *pgx.Conn) error {
		return conn.PgConn().WaitForNotification(ctx) // a response that never comes
	}), errSilent)
	require.NoError(t, watch(2*time.Second, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `select pg_sleep(4)`)
		return err
	}), "a long statement is progress")
}
