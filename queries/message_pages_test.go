package queries_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/trace"
)

// loadPage loads published messages together.
func (b bench) loadPage(list []domain.MessageID, maxBytes int) *history.Page {
	b.t.Helper()
	r := history.PageRequest{MaxBytes: maxBytes}
	for _, id := range list {
		r.Messages = append(r.Messages, history.Arrival{ID: id})
	}
	page, err := history.NewDatabase(b.pool).View().LoadPage(b.t.Context(), r)
	require.NoError(b.t, err)
	return page
}

// requireSameReplay requires that a page has loaded messages, and with the result of tracing each alone.
func (b bench) requireSameReplay(page *history.Page, list []domain.MessageID) {
	b.t.Helper()
	replay := func(ctx context.Context, from trace.MessageSource, id domain.MessageID) queries.Message {
		var events []queries.Event
		m, err := trace.ReplayMessage(ctx, from, id, nil, func(e queries.Event) { events = append(events, record.OwnPartOf(e)) })
		require.NoError(b.t, err)
		m.History = events
		return m
	}
	withoutDatabase, cancel := context.WithCancel(b.t.Context())
	cancel()
	for _, id := range list {
		require.Equal(b.t, replay(b.t.Context(), page.View, id), replay(withoutDatabase, page, id))
	}
}

// closePartitions ends two partitions, so that the current one is closed.
func (b bench) closePartitions() {
	b.t.Helper()
	for range 2 {
		b.exec(`select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions where high > leat_core.settled_position()`)
		b.exec(`select leat_core.append('access.denied', null, 'test')`)
	}
	b.exec(`select leat_core.close_partitions()`)
}

// The scan for many messages stops where the search for one does, whatever events follow, and however late.
func TestPagesEqualSingleMessages(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.New(t))
	b.declare("q", commands.ChannelSpec{})
	b.declare("s", commands.ChannelSpec{Kind: spec.Stream})
	b.declare("dead", commands.ChannelSpec{})
	lists := map[string][]domain.MessageID{"q": b.publish("q", numbered(60)...), "s": b.publish("s", numbered(20)...)}
	lists["dead"] = b.publish("dead", numbered(16)...)
	b.nack("dead", b.poll("dead", 16), "deadLetter", "")
	random, at := dbtest.Random(t), time.Now()
	addEvents := func(channel string, count int, kinds ...domain.Kind) {
		for range count {
			at = at.Add(time.Duration(random.IntN(3)/2) * time.Minute)
			first := random.IntN(len(lists[channel]) - 2)
			listed, ranges := lists[channel][first:first+1+random.IntN(3)], ""
			if random.IntN(4) == 0 {
				listed, ranges = listed[:0], fmt.Sprintf("{[%d,%d]}", listed[0], listed[len(listed)-1])
			}
			_, err := b.pool.Exec(t.Context(), `
				insert into leat.events (at, kind, channel_id, message_ids, message_ranges, data)
				values ($1, $2, (leat_core.live_channel($3)).id, $4, nullif($5, '')::int8multirange, jsonb_build_object('cause', $6::text))`,
				at, string(kinds[random.IntN(len(kinds))]), channel, listed, ranges, []string{"link", "republish"}[random.IntN(2)])
			require.NoError(t, err)
		}
	}
	addRound := func() {
		addEvents("s", 3, eventstore.MessageRouted)
		addEvents("dead", 3, eventstore.MessageRouted, eventstore.CircuitClosed)
		addEvents("q", 30, eventstore.MessageDelivered, eventstore.MessageRetried, eventstore.MessageExtended, eventstore.MessageAcked,
			eventstore.MessageExpired, eventstore.MessageDeadLettered, eventstore.MessageRecovered, eventstore.MessageRouted,
			eventstore.CircuitHalfOpened, eventstore.CircuitClosed)
	}
	for _, distance := range []int{200, 1060, 16_390, 100_000} { // two of them straddle the limits of a scan
		b.exec(fmt.Sprintf(`select setval('leat.position_seq', %d + %d)`, lists["q"][0], distance))
		addRound()
	}
	b.closePartitions()
	addRound()
	all := slices.Concat(lists["q"], lists["s"], lists["dead"])
	b.requireSameReplay(b.loadPage(all, 1<<20), all)
}

func TestPagesAreLimitedInBytes(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	retried := b.publish("q", numbered(32)...)
	for range 10 {
		b.exec(`select leat.release('q', array(select receipt from leat.poll('q', 32)))`)
	}
	large := b.publish("q", slices.Repeat([]commands.Message{{Payload: bytes.Repeat([]byte("1"), 13_000)}}, 32)...)
	for _, list := range [][]domain.MessageID{retried, large} {
		page := b.loadPage(list, 100_000)
		require.Equal(t, 8, page.Covered)
		b.requireSameReplay(page, list[:8])
		require.Positive(t, b.loadPage(list, 1).Covered)
	}
}

// meter counts the cost of queries. It has a single connection, so a query that holds one and waits for another never ends.
type meter struct {
	*queries.Queries
	pool       *pgxpool.Pool
	statements atomic.Int64
}

func (m *meter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

func (m *meter) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}

func (m *meter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) { m.statements.Add(1) }

func (m *meter) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {
	m.statements.Add(1)
}

func (m *meter) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}

func (b bench) newMeter() *meter {
	b.t.Helper()
	m := &meter{}
	config := b.pool.Config()
	config.MinConns, config.MaxConns, config.ConnConfig.Tracer = 0, 1, m
	pool, err := pgxpool.NewWithConfig(b.t.Context(), config)
	require.NoError(b.t, err)
	b.t.Cleanup(pool.Close)
	m.pool, m.Queries = pool, queries.New(pool)
	return m
}

func (m *meter) measure(t *testing.T, work func()) (statements, blocks int64) {
	t.Helper()
	blocksSoFar := func() int64 {
		_, err := m.pool.Exec(t.Context(), `select pg_stat_force_next_flush()`)
		require.NoError(t, err)
		return number(t, m.pool, `select sum(heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit) from pg_statio_user_tables`)
	}
	before := blocksSoFar()
	m.statements.Store(0)
	work()
	statements = m.statements.Load()
	return statements, blocksSoFar() - before
}

// An export takes no statement for each message, and passes a backlog once. Scattered messages cost no more than their traces.
func TestExport_Cost(t *testing.T) { // not parallel: it counts what the database reads
	m := setup(t).newMeter()
	b := setupOn(t, m.pool)
	b.declare("q", commands.ChannelSpec{})
	all := b.publish("q", numbered(1000)...)
	b.exec(`do $$ begin for i in 1..1000 loop perform leat.ack('q', array(select receipt from leat.poll('q', 1))); end loop; end $$`)
	var scattered []domain.MessageID
	for range 20 {
		scattered = append(scattered, b.publish("q", numbered(200)...)[0])
		b.exec(`do $$ begin for i in 1..20 loop perform leat.ack('q', array(select receipt from leat.poll('q', 10))); end loop; end $$`)
	}
	for _, partition := range []string{"active", "closed"} {
		b.exec(`vacuum analyze leat.events`)
		statements, blocks := m.measure(t, func() {
			found, err := m.Find(t.Context(), queries.FindFilter{All: true, Full: true, From: 1, To: domain.Position(all[999]), Limit: 1000}, nil)
			require.NoError(t, err)
			require.Len(t, found.Messages, 1000)
			require.Equal(t, "published delivered acked", kindsOf(found.Messages[0].History))
		})
		_, together := m.measure(t, func() { b.loadPage(scattered, 1<<20) })
		_, singly := m.measure(t, func() {
			for _, id := range scattered {
				_, err := m.Message(t.Context(), id)
				require.NoError(t, err)
			}
		})
		t.Logf("%s: %d statements, %d blocks; scattered: %d blocks, singly %d", partition, statements, blocks, together, singly)
		require.Less(t, statements, int64(60), partition)
		require.Less(t, blocks, int64(30*1000), partition)
		require.LessOrEqual(t, together, singly, partition)
		b.closePartitions()
	}
}

// A page opens at most one closed partition after its messages have ended, although later ones have events of their queue.
func TestPageStopsAtTheEnd_Cost(t *testing.T) {
	m := setup(t).newMeter()
	b := setupOn(t, m.pool)
	b.declare("q", commands.ChannelSpec{})
	first := b.publish("q", numbered(20)...)
	statementsAfterMorePartitions := func() int64 {
		for range 3 {
			b.closePartitions()
			b.ack("q", b.poll("q", 20))
			b.publish("q", numbered(20)...)
		}
		statements, _ := m.measure(t, func() { b.loadPage(first, 1<<20) })
		return statements
	}
	before := statementsAfterMorePartitions()
	require.Equal(t, before, statementsAfterMorePartitions())
	b.requireSameReplay(b.loadPage(first, 1<<20), first)
}
