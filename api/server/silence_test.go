package server

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

func TestUnlessSilent(t *testing.T) {
	t.Parallel()
	url := dbtest.URL(dbtest.NewEmpty(t))
	require.ErrorIs(t, unlessSilent(t.Context(), url, 100*time.Millisecond, func(ctx context.Context, pool *pgxpool.Pool) error {
		return pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
			return conn.Conn().PgConn().WaitForNotification(ctx) // a response that never comes
		})
	}), errSilent)
	require.NoError(t, unlessSilent(t.Context(), url, 3*time.Second, func(ctx context.Context, pool *pgxpool.Pool) error {
		_, err := pool.Exec(ctx, `select pg_sleep(5)`)
		return err
	}), "a long statement is progress")
}
