//go:build unix

package queries_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// statementNames notes the names of all statements of a pool.
type statementNames struct {
	mu    sync.Mutex
	names []string
}

func (s *statementNames) note(sql string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name, _, _ := strings.Cut(strings.TrimPrefix(sql, "-- "), "\n")
	if !slices.Contains(s.names, name) {
		s.names = append(s.names, name)
	}
}

func (s *statementNames) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	s.note(q.SQL)
	return ctx
}

func (s *statementNames) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func (s *statementNames) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}

func (s *statementNames) TraceBatchQuery(_ context.Context, _ *pgx.Conn, q pgx.TraceBatchQueryData) {
	s.note(q.SQL)
}

func (s *statementNames) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}

// questions lists all queries that need only the log.
var questions = map[string]func(ctx context.Context, q *queries.Queries, id domain.MessageID) (any, error){
	"history": func(ctx context.Context, q *queries.Queries, id domain.MessageID) (any, error) {
		h, _, err := q.History(ctx, id, queries.HistoryFilter{})
		return h, err
	},
	"lineage": func(ctx context.Context, q *queries.Queries, id domain.MessageID) (any, error) {
		return q.Lineage(ctx, id, queries.LineageFilter{})
	},
	"message": func(ctx context.Context, q *queries.Queries, id domain.MessageID) (any, error) {
		return q.Message(ctx, id)
	},
	"events": func(ctx context.Context, q *queries.Queries, _ domain.MessageID) (any, error) {
		events, _, err := q.Events(ctx, queries.EventsFilter{Channel: "orders", Backwards: true})
		return events, err
	},
	"events of a message": func(ctx context.Context, q *queries.Queries, id domain.MessageID) (any, error) {
		events, _, err := q.Events(ctx, queries.EventsFilter{MessageID: id})
		return events, err
	},
	"find": func(ctx context.Context, q *queries.Queries, _ domain.MessageID) (any, error) {
		return q.Find(ctx, queries.FindFilter{Text: "4711", From: 1}, nil)
	},
	"as of": func(ctx context.Context, q *queries.Queries, id domain.MessageID) (any, error) {
		m, err := q.MomentAt(ctx, domain.Position(id))
		if err != nil {
			return nil, err
		}
		channels, err := q.ChannelsAsOf(ctx, m)
		if err != nil {
			return nil, err
		}
		messages, _, err := q.Messages(ctx, "orders", queries.MessagesFilter{AsOf: &m, Payload: queries.WholePayload})
		if err != nil {
			return nil, err
		}
		circuits, _, err := q.Circuits(ctx, queries.CircuitsFilter{AsOf: &m})
		return []any{channels, messages, circuits}, err
	},
	"statistics": func(ctx context.Context, q *queries.Queries, _ domain.MessageID) (any, error) {
		from := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
		list, _, err := q.Statistics(ctx, queries.StatisticsFilter{From: from, To: from.Add(time.Hour)})
		return list, err
	},
	"failures": func(ctx context.Context, q *queries.Queries, _ domain.MessageID) (any, error) {
		return q.Failures(ctx, "", 10)
	},
	"chain": func(ctx context.Context, q *queries.Queries, _ domain.MessageID) (any, error) {
		return q.VerifyChain(ctx, domain.ChainPoint{}, nil)
	},
}

// A replica returns the same results as the primary, which only supplies the log position. No result is stale, even if
// the replica lags, disconnects or is down.
func TestReplica_System(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	small := map[string]string{"fsync": "off"}
	primary := dbtest.Cluster(t, small)
	standby := dbtest.Standby(t, primary, small)
	connect := func(url string, tracer pgx.QueryTracer) *pgxpool.Pool {
		config, err := pgxpool.ParseConfig(url)
		require.NoError(t, err)
		config.ConnConfig.Tracer = tracer
		pool, err := pgxpool.NewWithConfig(ctx, config)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return pool
	}
	asked := &statementNames{}
	pool, there, reader := connect(primary.URL(), nil), connect(standby.URL(), nil), connect(primary.URL(), asked)
	do := func(pool *pgxpool.Pool, list ...string) {
		t.Helper()
		for _, sql := range list {
			_, err := pool.Exec(ctx, sql)
			require.NoError(t, err, sql)
		}
	}
	do(pool, `alter system reset synchronous_standby_names`, `select pg_reload_conf()`)
	config, err := pgxpool.ParseConfig(standby.URL())
	require.NoError(t, err)
	config.MaxConns = 4
	replica, err := eventstore.NewReplica(ctx, reader, config, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer replica.Close()
	reach := func() {
		t.Helper()
		require.Eventually(t, func() bool { return replica.Reach(ctx) == nil && replica.Ready() }, time.Minute, 10*time.Millisecond)
	}

	reach()

	// Queries wait for a free replica connection instead of going to the primary.
	busy := make([]*pgxpool.Conn, config.MaxConns)
	for i := range busy {
		require.Eventually(t, func() bool { // the pool refuses a connection that takes a second to show its replay
			busy[i], err = replica.Pool().Acquire(ctx)
			return err == nil
		}, time.Minute, 10*time.Millisecond)
	}
	require.NoError(t, replica.Reach(ctx))
	require.True(t, replica.Ready())
	for _, conn := range busy {
		conn.Release()
	}

	// The replica's results match the primary's.
	do(pool, `select leat_core.declare_channel('orders', 'queue', 'fifo', '{}', 'test')`)
	publish := func() (id domain.MessageID) {
		t.Helper()
		require.NoError(t, pool.QueryRow(ctx, `select leat.publish('orders', '{"order":4711}', 'k')`).Scan(&id))
		return id
	}
	id := publish()
	publish()
	do(pool, `select leat.nack('orders', array(select p.receipt from leat.poll('orders') p), 'deadLetter')`,
		`insert into leat.projections (name, generation, version, state) values ('statistics', 7, 1, 'live'), ('failures', 7, 1, 'live')`,
		`insert into leat.channel_minutes select '2026-01-01 12:00Z', 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 0, 7, c.id from leat.channels c`,
		`insert into leat.failing_keys select 1, 1, now(), now(), 1, 7, c.id, 'k', 'no' from leat.channels c`)
	require.NoError(t, eventstore.New(pool).SealAll(ctx, 0))
	plain, q := queries.New(pool), queries.New(reader)
	q.ReadFrom(replica)
	same := func() {
		t.Helper()
		for name, ask := range questions {
			want, err := ask(ctx, plain, id)
			require.NoError(t, err, name)
			got, err := ask(ctx, q, id)
			require.NoError(t, err, name)
			require.Equal(t, want, got, name)
		}
	}
	// After one Reach that takes a second, the replica is not ready, and the queries rightly go to the primary. Their results
	// are checked too, but the statements count only for a pass in which the replica has kept up.
	for began, keptUp := time.Now(), false; !keptUp; keptUp = replica.Ready() {
		require.Less(t, time.Since(began), time.Minute, "the replica never stays ready")
		reach()
		asked.names = nil
		same()
	}
	slices.Sort(asked.names)
	require.Equal(t, []string{
		"eventstore.durablePosition", "eventstore.localSyncCommit", "eventstore.writeReplayMarker", "queries.canReconstructQueues", "queries.channelAt",
		"queries.checkSettingsKnown", "queries.deadKinds", "queries.logBegin", "queries.logBounds", "queries.logHeadAndTime", "queries.logStart",
		"queries.overlappingLogGap", "queries.timeOfPosition",
	}, asked.names, "the primary says only how far the log is, what it still has, and the kind of a dead letter")

	// A lagging replica never returns a stale result.
	var positions []domain.Position
	read := func(log *queries.LogReader, meanwhile func()) {
		t.Helper()
		for !log.Done() {
			require.NoError(t, log.Next(ctx, func(e *queries.Event) {
				positions = append(positions, e.Position)
				meanwhile()
			}))
		}
	}
	log, err := q.ReadLog(ctx, queries.EventsFilter{Follow: true})
	require.NoError(t, err)
	read(log, func() {})
	do(there, `select pg_wal_replay_pause()`)
	id = publish()
	settled, err := q.Settled(ctx)
	require.NoError(t, err)
	require.NoError(t, log.Extend(ctx, settled))
	read(log, func() {})
	require.Contains(t, positions, domain.Position(id))
	same()
	require.False(t, replica.Ready())
	do(there, `select pg_wal_replay_resume()`)
	reach()

	// The connection breaks while events come.
	do(pool, `select leat.publish('orders', repeat('x', 50000), 'k') from generate_series(1, 300)`)
	log, err = q.ReadLog(ctx, queries.EventsFilter{})
	require.NoError(t, err)
	positions = nil
	read(log, func() {
		if len(positions)%100 == 99 {
			do(there, `select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid() and backend_type = 'client backend'`)
		}
	})
	rows, err := pool.Query(ctx, `select position from leat.events order by position`)
	require.NoError(t, err)
	all, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
	require.NoError(t, err)
	require.Equal(t, all, positions)

	standby.Kill()
	id = publish()
	same()
	require.False(t, replica.Ready())
}
