package apptx_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/apptx"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// statementCounter is a tracer of pgx.
type statementCounter struct{ atomic.Int64 }

func (c *statementCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.Add(1)
	return ctx
}

func (*statementCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// newInbox returns an inbox, and a pool of a new database with its table.
func newInbox(t *testing.T, isolation string, tracer pgx.QueryTracer) (*apptx.Inbox, *pgxpool.Pool) {
	t.Helper()
	config := dbtest.NewEmpty(t).Config()
	config.MaxConns, config.ConnConfig.Tracer = 4, tracer
	config.ConnConfig.RuntimeParams["default_transaction_isolation"] = isolation
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	box, err := apptx.NewInbox("billing", "public.inbox")
	require.NoError(t, err)
	require.NoError(t, box.Create(t.Context(), apptx.Pgx(pool)))
	return box, pool
}

func message(log domain.LogID, keys ...string) apptx.Entry {
	return apptx.Entry{Kind: apptx.MessageID, Log: log, Keys: keys}
}

// Older clients share the table, so these rows must not change.
func TestRowsAndPredicateLocks(t *testing.T) {
	t.Parallel()
	for _, isolation := range []string{"read committed", "serializable"} {
		ctx := t.Context()
		box, pool := newInbox(t, isolation, nil)
		enter := func(e apptx.Entry) (first bool) {
			require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) (err error) {
				first, err = box.Enter(ctx, apptx.PgxQuery(tx), e)
				require.NoError(t, err)
				var locks int
				err = tx.QueryRow(ctx, `select count(*) from pg_locks where mode = 'SIReadLock'
					and virtualtransaction = (select min(virtualtransaction) from pg_locks where pid = pg_backend_pid() and locktype = 'virtualxid')`).Scan(&locks)
				require.Zero(t, locks, "a predicate lock makes handlers fail each other")
				return err
			}))
			return first
		}
		rows := func() (found []string) {
			require.NoError(t, pool.QueryRow(ctx, "select array_agg(consumer || ' ' || message) from public.inbox").Scan(&found))
			return found
		}
		recalled := message("a", "7@s", "9")
		recalled.Message.Headers = []byte(`{"leat-recall": "x"}`)
		entries := []apptx.Entry{message("a", "7@s", "8"), message("b", "8"), {Kind: apptx.BusinessKey, Keys: []string{"8"}}, recalled}
		for _, want := range []bool{true, false} {
			for _, e := range entries {
				require.Equal(t, want, enter(e), "%s: %v", isolation, e)
			}
		}
		require.ElementsMatch(t, []string{
			"billing 7@s", "billing 8", "billing b:8", "billing 7@s#x",
			"leat:billing adopted", "leat:billing log:a", "leat:billing id:8", "leat:billing key:8",
		}, rows())

		_, err := pool.Exec(ctx, "delete from public.inbox")
		require.NoError(t, err)
		require.True(t, enter(message("b", "8")) && enter(message("a", "8")))
		require.ElementsMatch(t, []string{"billing 8", "billing a:8", "leat:billing adopted", "leat:billing log:b", "leat:billing id:8"}, rows())
	}
}

func TestHandlersThatMeetANewTableDoNotFail(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	box, pool := newInbox(t, "serializable", nil)
	var others sync.WaitGroup
	_, err := apptx.Once(ctx, box, apptx.Pgx(pool), message("a", "0"), func(pgx.Tx) error {
		for n := range 2 {
			others.Go(func() {
				first, err := apptx.Once(ctx, box, apptx.Pgx(pool), message("a", strconv.Itoa(n)), func(pgx.Tx) error { return nil })
				assert.NoError(t, err)
				assert.Equal(t, n != 0, first)
			})
		}
		require.Eventually(t, func() bool {
			var waiting int
			err := pool.QueryRow(ctx, `select count(*) from pg_stat_activity
				where datname = current_database() and wait_event = 'transactionid'`).Scan(&waiting)
			return err == nil && waiting == 2
		}, time.Minute, 10*time.Millisecond)
		return nil
	})
	others.Wait()
	require.NoError(t, err)
}

func TestAnEffectOfOneStatementTakesFourRoundTrips(t *testing.T) {
	t.Parallel()
	ctx, statements := t.Context(), new(statementCounter)
	box, pool := newInbox(t, "read committed", statements)
	count := func(e apptx.Entry) int {
		statements.Store(0)
		first, err := apptx.Once(ctx, box, apptx.Pgx(pool), e, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "insert into public.inbox values ('effect', $1)", e.Keys[0])
			return err
		})
		require.NoError(t, err)
		require.True(t, first)
		return int(statements.Load())
	}
	count(message("a", "1")) // it adopts the log
	for _, e := range []apptx.Entry{message("a", "2"), message("a", "3@s", "3"), message("b", "4"), {Keys: []string{"order"}}} {
		require.Equal(t, 4, count(e), e)
	}
	missing, err := apptx.NewInbox("c", "public.missing")
	require.NoError(t, err)
	_, err = apptx.Once(ctx, missing, apptx.Pgx(pool), message("a", "1"), func(pgx.Tx) error { return nil })
	require.ErrorContains(t, err, "call its method Create first")
}
