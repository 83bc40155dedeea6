package integration_test

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

type beginFunc func(context.Context) (pgx.Tx, error)

func (f beginFunc) Begin(ctx context.Context) (pgx.Tx, error) { return f(ctx) }

type countingTx struct {
	own        *sql.Tx
	statements int
}

func (c *countingTx) Commit() error   { return c.own.Commit() }
func (c *countingTx) Rollback() error { return c.own.Rollback() }

func (c *countingTx) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	c.statements++
	return c.own.QueryContext(ctx, query, args...)
}

// These rules have no scenario in the list that all clients share.
func TestRun(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	leat, err := client.New(servertest.Start(t, server.Config{DatabaseURL: url}).URL, client.Options{})
	require.NoError(t, err)
	defer leat.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = leat.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	for range 2 {
		_, err = leat.Publish(ctx, "s", api.Message{Payload: []byte("0")})
		require.NoError(t, err)
	}
	_, err = pool.Exec(ctx, "create table public.applied (point text, n bigint)")
	require.NoError(t, err)

	// run projects both messages, and checks that each was applied once. then follows the insert of a message.
	run := func(db projection.DB, point string, attempts int, then func(pgx.Tx, client.Message) error) {
		_, err := leat.DeclarePoint(ctx, "s", point, api.PointSpec{From: "earliest"})
		assert.NoError(t, err)
		_, err = leat.AlterPoint(ctx, "s", point, api.PointPatch{MaxAttempts: &attempts, Retry: &api.RetryPatch{BaseDelay: new(api.Duration(time.Millisecond))}})
		assert.NoError(t, err)
		config := projection.Config{Stream: "s", Point: point, Table: "public.offsets"}
		assert.NoError(t, projection.Run(ctx, leat, db, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
			_, err := tx.Exec(ctx, "insert into public.applied values ($1, $2)", point, int64(m.Offset))
			if err = errors.Join(err, then(tx, m)); err == nil && m.Offset == 1 {
				return client.ErrStop
			}
			return err
		}))
		var applied []int
		assert.NoError(t, pool.QueryRow(ctx, "select array_agg(n order by n) from public.applied where point = $1", point).Scan(&applied))
		assert.Equal(t, []int{0, 1}, applied, point)
	}

	// A handler commits unnoticed, and the next message of its batch fails once.
	failed := false
	run(pool, "commits", 2, func(tx pgx.Tx, m client.Message) error {
		if m.Offset == 1 && !failed {
			failed = true
			return errors.New("no order")
		}
		_, err := tx.Conn().Exec(ctx, "commit")
		return err
	})

	// The database is missing at the start, and later the password is rotated.
	var logins atomic.Int64
	run(beginFunc(func(ctx context.Context) (pgx.Tx, error) {
		if code := map[int64]string{1: "3D000", 3: "28P01"}[logins.Add(1)]; code != "" {
			return nil, &pgconn.PgError{Code: code}
		}
		return pool.Begin(ctx)
	}), "logins", 1, func(pgx.Tx, client.Message) error { return nil })

	// Two serializable transactions overlap on the offsets table. That costs no attempt.
	serializable := beginFunc(func(ctx context.Context) (pgx.Tx, error) {
		return pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.Serializable})
	})
	var overlap, runners sync.WaitGroup
	overlap.Add(2)
	for _, point := range []string{"one", "other"} {
		meet := sync.OnceFunc(func() { overlap.Done(); overlap.Wait() })
		runners.Go(func() { run(serializable, point, 1, func(pgx.Tx, client.Message) error { meet(); return nil }) })
	}
	runners.Wait()

	// A handler for batches gets both messages at once. Besides its own statement, the begin and the commit, the client runs
	// a fixed number: three to lock and read the offsets, one to save them, and two to check that the transaction is intact.
	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	counting := pgtx.Adapt(func(ctx context.Context) (*countingTx, pgtx.Tx, error) {
		tx, err := db.BeginTx(ctx, nil)
		counted := &countingTx{own: tx}
		return counted, counted, err
	})
	var shared *countingTx
	config := projection.Config{Stream: "s", Point: "batches", Table: "public.offsets"}
	require.NoError(t, projection.RunSQLBatches(ctx, leat, counting, config, func(_ context.Context, tx *countingTx, batch []client.Message) error {
		assert.Len(t, batch, 2)
		shared = tx
		return client.ErrStop
	}))
	require.Equal(t, 6, shared.statements)

	wrong := pgtx.Adapt(func(context.Context) (int, pgtx.Tx, error) { return 0, new(sql.DB), nil })
	require.ErrorContains(t, projection.RunSQL(ctx, leat, wrong, projection.Config{Stream: "s", Point: "p"}, nil), "pass a transaction")
}
