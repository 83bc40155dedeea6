package server

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// lines is an io.Writer that sends each written line to the channel.
type lines chan string

func (l lines) Write(p []byte) (int, error) { l <- string(p); return len(p), nil }

// A migration that needs an exclusive lock waits for a long read, and names its session.
// Meanwhile, other sessions do not wait for the migration.
func TestMigrationWaitsForAReader(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	reader, err := pool.Begin(t.Context())
	require.NoError(t, err)
	_, err = reader.Exec(t.Context(), `select count(*) from leat.events`)
	require.NoError(t, err)

	log, done := make(lines, 100), make(chan error, 1)
	go func() {
		done <- untilUnused(t.Context(), pool, slog.New(slog.NewTextHandler(log, nil)), func() error {
			return pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error {
				_, err := tx.Exec(t.Context(), `set local lock_timeout = '1s'; lock table leat.events in access exclusive mode`)
				return err
			})
		})
	}()
	require.Contains(t, <-log, fmt.Sprintf("process %d ", reader.Conn().PgConn().PID()))
	for range 20 {
		_, err := pool.Exec(t.Context(), `select leat_core.append('channel.altered', 1, 'test')`)
		require.NoError(t, err)
	}
	require.Empty(t, done, "the reader is still there")
	require.NoError(t, reader.Rollback(t.Context()))
	require.NoError(t, <-done)
}
