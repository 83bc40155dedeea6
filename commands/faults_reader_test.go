package commands_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

// read begins a transaction that reads tables, like pg_dump or a report.
func read(t *testing.T, pool *pgxpool.Pool) pgx.Tx {
	t.Helper()
	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	for _, sql := range []string{`select count(*) from leat.events`, `select count(*) from leat.queue_messages`} {
		_, err := tx.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	return tx
}

// moves publishes, polls and acks messages until the done channel is closed, and returns their number. It retries calls
// that fail as busy, which can happen while Leat's SQL functions are being replaced.
func moves(t *testing.T, conn *pgxpool.Conn, done <-chan struct{}) (messages int) {
	t.Helper()
	for {
		for _, sql := range []string{`select leat.publish('q', 'x')`, `select leat.ack('q', array(select receipt from leat.poll('q')))`} {
			for {
				_, err := conn.Exec(t.Context(), sql)
				if errors.Is(eventstore.FromPg(err), &domain.Error{Code: domain.Busy}) {
					continue
				}
				require.NoError(t, err)
				break
			}
		}
		select {
		case <-done:
			return messages
		default:
			messages++
		}
	}
}

// queues reports whether any session queued for an exclusive table lock before the done channel was closed. That would
// be harmful, because all later transactions on the table would wait behind it.
func queues(t *testing.T, pool *pgxpool.Pool, done <-chan struct{}) (queued bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !queued {
		err := pool.QueryRow(t.Context(), `select exists (select from pg_locks l join pg_database d on d.oid = l.database
			where d.datname = current_database() and l.locktype = 'relation' and l.mode = 'AccessExclusiveLock' and not l.granted)`).Scan(&queued)
		if !assert.NoError(t, err) {
			return queued
		}
		select {
		case <-done:
			return queued
		case <-tick.C:
		}
	}
	return true
}

// While a long transaction reads the log and the queues, maintenance that needs no exclusive lock proceeds. Other
// maintenance waits, and reports which session is blocking it. Messages are delivered in both cases.
func TestLongReadStopsNobody_Long(t *testing.T) {
	t.Parallel()
	const size = 1024
	for name, test := range map[string]struct {
		do    func(ctx context.Context, pool *pgxpool.Pool) error
		waits bool
	}{
		"partitions": {func(ctx context.Context, pool *pgxpool.Pool) error {
			var made int
			err := pool.QueryRow(ctx, `select leat_core.make_partitions(ahead => 5)`).Scan(&made)
			if err == nil && made == 0 {
				err = fmt.Errorf("no partition was made")
			}
			return err
		}, false},
		"functions": {func(ctx context.Context, pool *pgxpool.Pool) error {
			if _, err := pool.Exec(ctx, `update leat.sql_functions set digest = ''`); err != nil {
				return err
			}
			result, err := migrations.Run(ctx, pool, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL)
			if err == nil && !result.Functions {
				err = fmt.Errorf("the functions were not made anew")
			}
			return err
		}, false},
		"retention": {func(ctx context.Context, pool *pgxpool.Pool) error {
			dropped, err := (&eventstore.Retention{Store: eventstore.New(pool), Age: time.Nanosecond}).Drop(ctx)
			if err == nil && dropped == 0 {
				err = fmt.Errorf("nothing was dropped")
			}
			return err
		}, true},
		"rebuild": {func(ctx context.Context, pool *pgxpool.Pool) error {
			_, err := projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(ctx, 2*time.Second)
			return err
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pool := dbtest.New(t)
			dbtest.Partitions(t, pool, size)
			exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
			exec(t, pool, `insert into leat.events (kind, channel_id, routing_key, payload)
				select 'message.published', 1000, '', 'x' from generate_series(1, $1::integer)`, size)
			exec(t, pool, `select leat_core.checkpoint(0)`)
			exec(t, pool, `select leat.make_partitions()`)
			// Warm up the session for the messages, which could otherwise take as long as the maintenance waits.
			mover, once := acquire(t, pool), make(chan struct{})
			close(once)
			moves(t, mover, once)
			reader := read(t, pool)
			pid := reader.Conn().PgConn().PID()

			var err error
			done := make(chan struct{})
			go func() {
				defer close(done)
				err = test.do(t.Context(), pool)
			}()
			queued := make(chan bool, 1)
			go func() { queued <- queues(t, pool, done) }()
			moved := moves(t, mover, done)
			require.False(t, <-queued, "the maintenance asked for a lock that the reader withholds")
			if !test.waits {
				require.NoError(t, err)
				require.NoError(t, reader.Rollback(t.Context()))
				return
			}
			require.Greater(t, moved, 2, "messages while the maintenance waits")
			require.ErrorIs(t, eventstore.FromPg(err), &domain.Error{Code: domain.Busy})
			require.ErrorContains(t, err, fmt.Sprintf("process %d (user ", pid))
			require.ErrorContains(t, err, "idle in transaction")

			require.NoError(t, reader.Rollback(t.Context()))
			require.NoError(t, test.do(t.Context(), pool))
		})
	}
}

// A rebuild that is blocked by a long read waits for as long as its caller specified.
func TestRebuildWaitsAsLongAsAsked(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	reader := read(t, pool)
	done := make(chan error, 1)
	go func() {
		_, err := projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(t.Context(), 5*time.Minute)
		done <- err
	}()
	require.Eventually(t, func() bool {
		var looked bool
		err := pool.QueryRow(t.Context(), `select exists (select from pg_stat_activity
			where datname = current_database() and query like '-- eventstore.tableLockHolders%')`).Scan(&looked)
		return assert.NoError(t, err) && looked
	}, time.Minute, 10*time.Millisecond)
	require.Empty(t, done)
	require.NoError(t, reader.Rollback(t.Context()))
	require.NoError(t, <-done)
}
