package projections_test

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/supervise"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

func exec(t *testing.T, pool *pgxpool.Pool, sql string, args ...any) {
	t.Helper()
	_, err := pool.Exec(context.Background(), sql, args...)
	require.NoError(t, err)
}

// busy leaves messages in every state, in queues of both modes.
func busy(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	exec(t, pool, `select leat_core.declare_channel('s', 'queue', 'standard', '{"max_deliveries": 2}', 'test')`)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{"dead_letter_expired": true}', 'test')`)
	for _, queue := range []string{"s", "f"} {
		exec(t, pool, `select leat.publish($1, convert_to(n::text, 'UTF8'), (n % 7)::text) from generate_series(1, 100) n`, queue)
		exec(t, pool, `select leat.publish($1, 'x', 'later', deliver_at => clock_timestamp() + interval '1 hour')`, queue)
		exec(t, pool, `select leat_core.write_messages((leat_core.live_channel($1)).id, true, '{gone}', '{x}', ttls => '{500 ms}')`, queue)
		exec(t, pool, `create temp table got as select * from leat.poll($1, 40, consumer => 'c')`, queue)
		exec(t, pool, `select leat.ack($1, array(select receipt from got order by message_id limit 10))`, queue)
		exec(t, pool, `select leat.nack($1, array(select receipt from got order by message_id offset 10 limit 5))`, queue)
		exec(t, pool, `select leat.nack($1, array(select receipt from got order by message_id offset 15 limit 5), 'deadLetter', reason => 'no')`, queue)
		exec(t, pool, `select leat.extend($1, array(select receipt from got order by message_id offset 20 limit 5), '1 hour')`, queue)
		exec(t, pool, `select leat.release($1, array(select receipt from got order by message_id offset 25 limit 5))`, queue)
		exec(t, pool, `drop table got`)
	}
	exec(t, pool, `select leat.sweep(null)`)
}

func differences(t *testing.T, views *projections.Views, fromCheckpoint bool) []projections.Difference {
	t.Helper()
	found, err := views.Verify(context.Background(), fromCheckpoint, 10)
	require.NoError(t, err)
	return found
}

func TestG1RebuildEqualsLive(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	config := pool.Config()
	config.MaxConns = 1 // busy keeps a temporary table, so it needs a single session
	single, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	defer single.Close()
	busy(t, single)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	require.Empty(t, differences(t, views, false), "live")

	exec(t, pool, `select leat_core.checkpoint(0)`)
	exec(t, pool, `select * from leat.poll('f', 20)`)
	require.Empty(t, differences(t, views, true), "from the checkpoint")

	messages, err := views.Rebuild(context.Background(), 0)
	require.NoError(t, err)
	require.Positive(t, messages)
	require.Empty(t, differences(t, views, false), "rebuilt")
}

// If Views.Keep refills the tables that a manual rebuild has emptied, the rebuild still returns the number of messages.
func TestRebuildMeetsKeeper_Long(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	pool := dbtest.Borrow(t)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	exec(t, pool, `select leat_core.declare_channel('s', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('s', 'x') from generate_series(1, 2)`)
	keeper, err := pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = keeper.Rollback(ctx) }()
	_, err = keeper.Exec(ctx, `select pg_advisory_xact_lock(leat_core.lock_class('views'), 1)`) // simulate Views.Keep about to check the tables
	require.NoError(t, err)
	responses, errs := make(chan int64, 1), make(chan error, 1)
	go func() {
		messages, err := views.Rebuild(ctx, 0)
		responses <- messages
		errs <- err
	}()
	require.Eventually(t, func() bool {
		alive, err := views.Alive(ctx)
		return err == nil && !alive
	}, 30*time.Second, time.Millisecond)
	_, err = keeper.Exec(ctx, `select leat_core.rebuild_views()`)
	require.NoError(t, err)
	require.NoError(t, keeper.Commit(ctx))
	require.NoError(t, <-errs)
	require.EqualValues(t, 2, <-responses)
}

// SQL consumers work inside their transactions, so there may never be a moment at which none is open.
func TestRebuildBeginsAmongOverlappingTransactions_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('s', 'queue', 'standard', '{}', 'test')`)
	config := pool.Config()
	config.MaxConns = 8
	sessions, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer sessions.Close()

	var consumers sync.WaitGroup
	defer consumers.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	consumers.Go(func() {
		for supervise.Sleep(ctx, 150*time.Millisecond) {
			consumers.Go(func() {
				_, _ = sessions.Exec(ctx, `select leat.poll('s', 1); select pg_sleep(0.6)`) // fails during the rebuild
			})
		}
	})
	require.Eventually(t, func() bool { return sessions.Stat().AcquiredConns() > 2 }, 30*time.Second, time.Millisecond)

	_, err = projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(ctx, 30*time.Second)
	require.NoError(t, err)
}

func TestVerifyFindsADifference(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('s', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('s', 'x')`)
	exec(t, pool, `update leat.queue_runs set deliveries = 3`)
	require.Len(t, differences(t, projections.New(pool, slog.New(slog.DiscardHandler)), false), 1)
}

// A publish works while the queue tables are lost. Its messages enter the tables after a
// rebuild, whether it committed before or after the rebuild.
func TestG2PublishWhileViewsAreLost(t *testing.T) {
	t.Parallel()
	dbtest.NoHostileLimit(t) // a publish ends during a rebuild
	ctx := context.Background()
	pool := dbtest.Borrow(t)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat_core.lose_views()`)

	_, err := pool.Exec(ctx, `select leat.poll('f')`)
	require.ErrorContains(t, err, "being rebuilt")
	exec(t, pool, `select leat.publish('f', 'early', 'k')`)
	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, `select leat.publish('f', 'late', 'other')`)
	require.NoError(t, err)
	_, err = views.Rebuild(ctx, 0)
	require.NoError(t, err)
	require.NoError(t, open.Commit(ctx))

	// The key's next message must queue behind the earlier one that still waits in leat.unplaced.
	exec(t, pool, `select leat.publish('f', 'later', 'other')`)
	exec(t, pool, `select leat.sweep(null)`) // moves both messages from leat.unplaced into the queue
	require.Empty(t, differences(t, views, false))
	rows, err := pool.Query(ctx, `select convert_from(payload, 'UTF8') from leat.poll('f', 10, routing_keys => '{other}')`)
	require.NoError(t, err)
	var payloads []string
	for rows.Next() {
		var payload string
		require.NoError(t, rows.Scan(&payload))
		payloads = append(payloads, payload)
	}
	require.NoError(t, rows.Err())
	require.Equal(t, []string{"late", "later"}, payloads)
}

// BenchmarkRebuild rebuilds the queue tables from a log of 100,000 messages, half of which
// are acked.
func BenchmarkRebuild(b *testing.B) {
	const messages = 100_000
	pool := dbtest.New(b)
	for _, sql := range []string{
		`select leat_core.declare_channel('s', 'queue', 'standard', '{}', 'test')`,
		`select leat.publish_batch('s', array_fill('x'::bytea, array[1000])) from generate_series(1, 100)`,
		`select leat.ack('s', array(select receipt from leat.poll('s', 1000, consumer => n::text))) from generate_series(1, 50) n`,
	} {
		_, err := pool.Exec(context.Background(), sql)
		require.NoError(b, err)
	}
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	b.ResetTimer()
	for range b.N {
		held, err := views.Rebuild(context.Background(), 0)
		require.NoError(b, err)
		require.EqualValues(b, messages/2, held)
	}
	b.ReportMetric(float64(messages*b.N)/b.Elapsed().Seconds(), "msgs/s")
}
