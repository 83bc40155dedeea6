package server

import (
	"fmt"
	"log/slog"
	"os"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m, Functions()...)) }

func TestSessionsPlanAlike(t *testing.T) {
	t.Parallel()
	plain, url := dbtest.NewURL(t)
	_, err := plain.Exec(t.Context(), fmt.Sprintf("alter database %[1]s set jit = on; alter database %[1]s set random_page_cost = 4", plain.Config().ConnConfig.Database))
	require.NoError(t, err)
	pool, err := pgsession.Open(t.Context(), url)
	require.NoError(t, err)
	defer pool.Close()
	var settings string
	require.NoError(t, pool.QueryRow(t.Context(), `select current_setting('jit') || ' ' || current_setting('random_page_cost')`).Scan(&settings))
	require.Equal(t, "off 1.1", settings)
}

func TestWithoutSecrets(t *testing.T) {
	t.Parallel()
	for database, want := range map[string]string{
		"postgres://me:pw@db.example/shop?password=pw&sslpassword=pw&sslmode=disable": "postgres://me@db.example:5432/shop",
		"host=db.example user=me password=pw dbname=shop port=5433":                   "postgres://me@db.example:5433/shop",
		"postgres://me:pw@a,b:5433/shop":                                              "postgres://me@a:5432,b:5433/shop",
		"postgres://me:pw@/shop?host=/run/pg&port=5433":                               "postgres://me@/shop?host=%2Frun%2Fpg&port=5433",
	} {
		require.Equal(t, want, redactDatabaseURL(database))
	}
}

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
		done <- retryWhileInUse(t.Context(), pool, slog.New(slog.NewTextHandler(log, nil)), func() error {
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
