package queries_test

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections/async"
	"leat/queries"
)

// flows is a database with the queue q.
type flows struct {
	testing.TB
	pool *pgxpool.Pool
	*queries.Queries
}

func newFlows(t testing.TB) flows {
	t.Helper()
	f := flows{TB: t, pool: dbtest.NewYoung(t)}
	f.Queries = queries.New(f.pool)
	f.do(`select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	return f
}

func (f flows) do(sql string, args ...any) {
	f.Helper()
	_, err := f.pool.Exec(f.Context(), sql, args...)
	require.NoError(f, err)
}

// chain publishes n messages, each caused by the one before. The first has a cause unless that is 0.
func (f flows) chain(cause domain.MessageID, n int) (ids []domain.MessageID) {
	f.Helper()
	require.NoError(f, f.pool.QueryRow(f.Context(), `
		with recursive chain (id, n) as (
			select $1::bigint, 0
			union all
			select leat.publish('q', 'x', caused_by => array_remove(array[id], 0)), n + 1 from chain where n < $2)
		select array_agg(id order by id) from chain where n > 0`, cause, n).Scan(&ids))
	return ids
}

// project runs the "causes" projection until it has caught up with the log.
func (f flows) project() {
	f.Helper()
	var last domain.Position
	require.NoError(f, f.pool.QueryRow(f.Context(), `select max(position) from leat.events`).Scan(&last))
	ctx, cancel := context.WithCancel(f.Context())
	ended := make(chan error)
	go func() {
		ended <- async.New(async.Config{
			Pool: f.pool, Logger: slog.New(slog.DiscardHandler), Projections: []async.Projection{async.Causes{}}, Look: 10 * time.Millisecond,
		}).Run(ctx)
	}()
	_, err := f.Arrive(ctx, "causes", last, time.Minute)
	cancel()
	require.NoError(f, <-ended)
	require.NoError(f, err)
}

func (f flows) page(id domain.MessageID, filter queries.FlowFilter) (ids []domain.MessageID, flow queries.Flow) {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
	defer cancel()
	flow, err := f.Flow(ctx, id, filter)
	require.NoError(f, err)
	for _, m := range flow.Messages {
		ids = append(ids, m.ID)
	}
	return ids, flow
}

// A flow opens only the partitions of its messages, and its lookups do not grow with the other flows.
func TestFlowInAnOldLog_Cost(t *testing.T) { // not parallel: it counts what the database reads
	f := newFlows(t)
	dbtest.Age(t, f.pool, 3)
	chain := f.chain(0, 4)
	dbtest.Age(t, f.pool, 8)
	chain = append(chain, f.chain(chain[3], 2)...)
	_, flow := f.page(chain[0], queries.FlowFilter{})
	require.True(t, flow.Truncated, "the projection has not read the closed partitions")
	require.Equal(t, "projection", flow.Behind)
	_, err := f.Effects(t.Context(), chain, 10)
	require.ErrorIs(t, err, &domain.Error{Code: domain.Busy})
	f.project()

	measure := func(rows int) [2]dbtest.Cost {
		f.do(`insert into leat.message_causes select 1e12 + n, 2e12 + n, 1 from generate_series(1, $1) n on conflict do nothing`, rows)
		const settings = `set local enable_seqscan = off; set local enable_bitmapscan = off; set local jit = off`
		return [2]dbtest.Cost{
			dbtest.Measure(t, f.pool, settings, queries.CausedSQL, chain, 100), dbtest.Measure(t, f.pool, settings, queries.RecentCausesSQL, 1000),
		}
	}
	small, large := measure(2000), measure(20_000)
	dbtest.RequireFlat(t, "caused", small[0], large[0])
	dbtest.RequireFlat(t, "recentCauses", small[1], large[1])

	dbtest.BlockPartition(t, f.pool, 1)
	ids, flow := f.page(chain[2], queries.FlowFilter{})
	require.Equal(t, chain, ids)
	require.False(t, flow.Truncated)
}

// An open transaction holds up the index of causes. The flow says so, instead of seeming too large.
func TestFlowBehindATransaction_Long(t *testing.T) {
	t.Parallel()
	f := newFlows(t)
	order := f.chain(0, 1)[0]
	f.project()
	tx, err := f.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(t.Context())) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('q', 'x')`)
	require.NoError(t, err)
	f.do(`insert into leat.events (kind) select 'log.archived' from generate_series(1, 100000)`)
	_, flow := f.page(order, queries.FlowFilter{})
	require.Equal(t, "transaction", flow.Behind)
	_, err = f.Effects(t.Context(), []domain.MessageID{order}, 10)
	require.ErrorContains(t, err, "transaction")
}

// Retention removes dropped messages from the "causes" projection. Flow queries still work for the retained messages.
func TestFlowAfterRetention_Long(t *testing.T) {
	t.Parallel()
	f := newFlows(t)
	chain := f.chain(0, 4)
	sibling := f.chain(chain[1], 1)[0]
	f.do(`select leat.ack('q', array(select receipt from leat.poll('q', 2)))`)
	for range 2 {
		f.do(`select setval('leat.position_seq', (last_value / $1 + 1) * $1), leat.make_partitions() from leat.position_seq`, dbtest.AgedPartition)
		f.do(`select leat_core.append('log.archived', null, 'test', '{}', '{"from": 0, "to": 0}')`)
	}
	f.project()
	dropped, err := (&eventstore.Retention{Store: eventstore.New(f.pool), Age: time.Nanosecond}).Drop(t.Context())
	require.NoError(t, err)
	require.Positive(t, dropped)

	var effects []domain.MessageID
	require.NoError(t, f.pool.QueryRow(t.Context(), `select array_agg(effect order by effect) from leat.message_causes`).Scan(&effects))
	require.Equal(t, []domain.MessageID{chain[2], chain[3], sibling}, effects)
	late := f.chain(chain[1], 1)[0] // a dropped message may be a cause
	ids, flow := f.page(chain[3], queries.FlowFilter{})
	require.Equal(t, append(effects, late), ids)
	require.Equal(t, chain[1:2], flow.Messages[0].CausedBy)

	f.do(`delete from leat.projections; delete from leat.message_causes; delete from leat.channel_flows`) // simulate a restore
	f.project()
	again, _ := f.page(chain[3], queries.FlowFilter{})
	require.Equal(t, ids, again, "a new projection has the kept effects too")
}

func TestLongChains_Long(t *testing.T) {
	t.Parallel()
	f := newFlows(t)
	runaway := func() *queries.Runaway {
		f.project()
		found, err := f.Runaway(t.Context())
		require.NoError(t, err)
		return found
	}
	chain := f.chain(0, 100)
	require.Nil(t, runaway())
	chain = append(chain, f.chain(chain[99], 910)...)
	found := runaway()
	require.Equal(t, queries.Runaway{Last: chain[1009], Steps: 100, Took: found.Took, Channels: []string{"q"}}, *found)

	ids, flow := f.page(chain[1009], queries.FlowFilter{Limit: 3})
	require.Equal(t, chain[1007:], ids)
	ids, flow = f.page(chain[1009], queries.FlowFilter{Limit: 1000, Cursor: flow.Next, Scope: queries.FlowAncestors})
	require.Equal(t, chain[9:1007], ids)
	require.True(t, flow.Truncated)
	require.Empty(t, flow.Next)
	ids, flow = f.page(chain[0], queries.FlowFilter{Limit: 3})
	require.Equal(t, chain[:3], ids)
	require.False(t, flow.Truncated)
	ids, _ = f.page(chain[0], queries.FlowFilter{Limit: 3, Cursor: flow.Next})
	require.Equal(t, chain[3:6], ids)
}

// A job causes many invoices. The flow of the last invoice's mail lists its own ancestors and descendants first, and
// the other invoices last.
func TestFlowGoesOutward_Long(t *testing.T) {
	t.Parallel()
	f := newFlows(t)
	job := f.chain(0, 1)[0]
	dbtest.Age(t, f.pool, 1)
	var siblings []domain.MessageID
	require.NoError(t, f.pool.QueryRow(t.Context(), `select leat.publish_batch('q', array_fill('x'::text, '{150}'), caused_by => array[$1::bigint])`, job).Scan(&siblings))
	dbtest.Age(t, f.pool, 4)
	invoice := f.chain(job, 1)[0]
	booking, story := f.chain(invoice, 2), f.chain(invoice, 3)
	mail := story[0]
	var report domain.MessageID // reachable by two paths
	require.NoError(t, f.pool.QueryRow(t.Context(), `select leat.publish('q', 'x', caused_by => $1)`, []domain.MessageID{siblings[0], mail}).Scan(&report))
	direct := []domain.MessageID{mail, invoice, job, story[1], report, story[2]}
	outward := slices.Concat(direct, booking, siblings)
	f.project()

	for _, limit := range []int{1, 2, 3, 4, 5, 6, 7, 8, 9, 120} {
		ids, flow := f.page(mail, queries.FlowFilter{Limit: limit})
		require.Equal(t, slices.Sorted(slices.Values(outward[:limit])), ids, limit)
		end := min(2*limit, len(outward))
		ids, flow = f.page(mail, queries.FlowFilter{Limit: limit, Cursor: flow.Next})
		require.Equal(t, slices.Sorted(slices.Values(outward[limit:end])), ids, limit)
		require.Equal(t, end == len(outward), flow.Next == "", limit)
		require.False(t, flow.Truncated)
	}

	_, first := f.page(mail, queries.FlowFilter{Limit: 10})
	late := f.chain(story[2], 1) // not yet indexed by the projection
	ids, _ := f.page(mail, queries.FlowFilter{Limit: 5, Cursor: first.Next})
	require.Equal(t, outward[10:15], ids, "a nearer message moves no other one to the next page")

	dbtest.BlockPartition(t, f.pool, 2) // the partition of the other invoices
	ids, flow := f.page(mail, queries.FlowFilter{Scope: queries.FlowDirect})
	require.ElementsMatch(t, slices.Concat(direct, late), ids)
	require.Equal(t, queries.Flow{Messages: flow.Messages}, flow, "it is complete")
}

// BenchmarkFlow reads a chain of 20 acked messages from its middle, at the beginning and at the end of a log of
// BENCH_EVENTS messages (default: 10 million). Every hundredth of those has a cause.
func BenchmarkFlow(b *testing.B) {
	events, err := strconv.Atoi(os.Getenv("BENCH_EVENTS"))
	if err != nil {
		events = 10_000_000
	}
	f := newFlows(b)
	acked := func() []domain.MessageID {
		chain := f.chain(0, 20)
		f.do(`select leat.ack('q', array(select receipt from leat.poll('q', 20)))`)
		return chain
	}
	oldest := acked()
	for done := 0; done < events; done += 500_000 {
		f.do(`select leat.make_partitions()`)
		f.do(`insert into leat.events (position, kind, channel_id, actor, routing_key, payload, data)
			select p, 'message.published', (select id from leat.channels where name = 'q'), 'test', '', 'x',
				case when p % 100 = 0 and p > 1000 then jsonb_build_object('causedBy', array[p - 1]) end
			from (select nextval('leat.position_seq') from generate_series(1, $1)) drawn (p)`, min(events-done, 500_000))
		f.project()
	}
	f.do(`select leat_core.close_partitions()`)
	newest := acked()
	f.project()
	for name, chain := range map[string][]domain.MessageID{"oldest": oldest, "newest": newest} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				ids, _ := f.page(chain[10], queries.FlowFilter{})
				require.Len(b, ids, 20)
			}
		})
	}
}
