package server

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/supervise"
	"leat/migrations"
	"leat/migrations/dbtest"
)

// The idle check finds each kind of work, though no broker was told about it.
func TestIdleCheckFindsWork(t *testing.T) {
	t.Parallel()
	ctx, pool := t.Context(), dbtest.New(t)
	_, err := pool.Exec(ctx, `
		select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test');
		select leat_core.find_wide_runs();
		do $$ begin while leat_core.index_keys(1) loop end loop; end $$;
		insert into leat.schedules (name, channel_id, cron, zone, routing_key, payload, content_type, headers, priority, actor, next_at)
		select 'daily', id, '@daily', 'UTC', '', '', '', '{}', 0, 'test', now() + '1 day' from leat.channels where name = 's';
		insert into leat.schedules (name, channel_id, cron, zone, routing_key, payload, content_type, headers, priority, actor, next_at, paused)
		select 'paused', id, '@daily', 'UTC', '', '', '', '{}', 0, 'test', now(), 'audit' from leat.channels where name = 's';
		insert into leat.projections (name, generation, version, state, actor, position)
		select 'p', 1, 1, 'live', 'test', last_value from leat.position_seq`)
	require.NoError(t, err)
	untested := supervise.DeclaredWork()
	delete(untested, "schema") // declared while a broker runs, and tried by TestIdleBrokerRepeatsFewStatements_Long
	for _, c := range [][2]string{
		{"views", `delete from leat.views_alive`},
		{"disk block", `update leat.views_alive set low_until = now()`},
		{"streams", `update leat.channels set retention_messages = 1`},
		{"streams", `update leat.channels set retention_bytes = 1`},
		{"streams", `update leat.channels set retention_age = '1 h'`},
		{"unused queues", `update leat.channels set delete_after = '1 h'`},
		{"unused queues", `update leat.channels set durable_stream = '{"expiresAt": "2100-01-01"}'`},
		{"consumer registry", `insert into leat.queue_uses (channel_id, used_until) values (1, now())`},
		{"schedules", `update leat.schedules set next_at = now() + '2 s'`},
		{"schedules", `update leat.schedules set paused = ''`},
		{"relays", `insert into leat.relays (name, source, channel_id, key, remove, every, parts, max_offset, cluster, relation, node)
			select 'r', 't', id, '', false, '1 s', '{}', 0, 0, 0, 0 from leat.channels where name = 's'`},
		{"mirrors", `insert into leat.mirrors (name, target, next) values ('m', '', 0)`},
		{"building projections", `update leat.projections set state = 'building'`},
		{"building projections", `update leat.projections set state = 'retired'`},
		{"live projections", `select leat.publish('s', 'x')`},
		{"key index", `insert into leat.wide_runs (channel_id, first_id, last_id) values (0, 0, 0)`},
		{"key index", `select leat.publish_batch('s', array_fill('x'::text, array[512])) from generate_series(1, 2)`},
	} {
		delete(untested, c[0])
		t.Run(c[0], func(t *testing.T) {
			tx, err := pool.Begin(ctx)
			require.NoError(t, err)
			defer func() { require.NoError(t, tx.Rollback(ctx)) }()
			var idle []string
			require.NoError(t, tx.QueryRow(ctx, idleTasksStatement()).Scan(&idle))
			require.Contains(t, idle, c[0])
			_, err = tx.Exec(ctx, c[1])
			require.NoError(t, err)
			require.NoError(t, tx.QueryRow(ctx, idleTasksStatement()).Scan(&idle))
			require.NotContains(t, idle, c[0], c[1])
		})
	}
	require.Empty(t, untested, "each condition needs a case for every kind of its work")
}

// statementFeed is a pgx tracer that passes on the names of statements. Of a batch, it passes the last.
type statementFeed chan string

func (f statementFeed) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	if first, _, _ := strings.Cut(data.SQL, "\n"); strings.HasPrefix(first, "-- ") {
		f <- first[3:]
	}
	return ctx
}

func (f statementFeed) TraceBatchStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	return f.TraceQueryStart(ctx, conn, pgx.TraceQueryStartData{SQL: data.Batch.QueuedQueries[data.Batch.Len()-1].SQL})
}

func (statementFeed) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}
func (statementFeed) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (statementFeed) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

// An idle broker comes to repeat only five statements each second. A new task that polls as often needs supervise.DeclareWork.
func TestIdleBrokerRepeatsFewStatements_Long(t *testing.T) {
	t.Parallel()
	ctx, plain, feed := t.Context(), dbtest.New(t), make(statementFeed, 10_000)
	database := plain.Config()
	database.ConnConfig.Tracer = feed
	pool, err := pgxpool.NewWithConfig(ctx, database)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	config := Config{DatabaseURL: dbtest.URL(plain), Listener: listener, Logger: slog.New(slog.DiscardHandler)}.withDefaults()
	telemetry, err := newTelemetry(ctx, config)
	require.NoError(t, err)
	b := newBroker(pool, nil, config, nil, telemetry)
	b.disk.measureSpace = func() (total, free int64, err error) { return 1 << 40, 1 << 40, nil }
	require.NoError(t, b.prepareDatabase(ctx, config))
	ended := make(chan error, 1)
	go func() { ended <- b.run(ctx, config, b.maintenanceTasks(config)) }()

	want := []string{"commands.reportService", "commands.sweep", "eventstore.detectRestore", "queries.AccessVersion", "server.idleTasks"}
	for repeated, timeout := []string(nil), time.After(2*time.Minute); !slices.Equal(want, repeated); {
		counts := map[string]int{}
		for counts["server.idleTasks"] < 3 {
			select {
			case name := <-feed:
				counts[name]++
			case <-timeout:
				require.Equal(t, want, repeated)
			}
		}
		maps.DeleteFunc(counts, func(_ string, n int) bool { return n < 2 })
		repeated = slices.Sorted(maps.Keys(counts))
	}

	// A task that has stopped polling still gets its work.
	_, err = plain.Exec(ctx, `insert into leat.schema_versions (version_id, is_applied) values (9999, true)`)
	require.NoError(t, err)
	select {
	case err = <-ended:
	case <-time.After(time.Minute):
	}
	require.ErrorAs(t, err, new(*migrations.NewerError))
}
