package commands_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// routine lists the statements that run constantly. Their cost must not depend on the age of the log.
var routine = []struct{ name, setup, sql string }{
	{"publish", "", `select leat.publish('new', 'x')`},
	{"publish to a FIFO queue", "", `select leat.publish('aged-fifo', 'x', 'c')`},
	{"publish with a copy", "", `select leat.publish('aged-done', 'x')`},
	{"publish to a bounded queue", "", `select leat.publish('bounded', 'x')`},
	{"publish a duplicate", `select leat.publish('new', 'x', dedup_id => 'd')`, `select leat.publish('new', 'x', dedup_id => 'd')`},
	{"append", "", `select leat.append_message('aged-stream', 'a', 'x')`},
	{"poll", `select leat.publish('new', 'x')`, `select * from leat.poll('new', 1)`},
	{"poll by turns", `select leat.publish('fair', 'x', 'a', priority => 1::smallint)`, `select * from leat.poll('fair', 1)`},
	{"poll old messages", "", `select * from leat.poll('aged-waiting', 4)`},
	{"poll old FIFO messages", "", `select * from leat.poll('aged-fifo', 1)`},
	{"ack", `select leat.publish('new', 'x')`, `select leat.ack('new', array(select receipt from leat.poll('new', 1)))`},
	{"ack an old receipt again", "", `select leat.ack('aged-done', array[r.receipt], partial => true) from receipts r`},
	{"dead-letter an old message", "", `select leat.nack('aged-waiting', array(select receipt from leat.poll('aged-waiting', 1)), 'deadLetter')`},
	{"read the start of a stream", "", `select * from leat_core.stream_contents((leat_core.live_channel('aged-copies')).id, 1, 4)`},
	{"read a quiet stream", "", `select * from leat_core.stream_contents((leat_core.live_channel('quiet')).id, 0, 100)`},
	{"read a point", `select leat.create_point('aged-stream', 'p')`, `select * from leat.read_point('aged-stream', 'p', 4)`},
	{"read a filtered point", `select leat.create_point('quiet', 'f', '{"pattern": "#"}')`, `select * from leat.read_point('quiet', 'f')`},
	{
		"wait for a group", `select leat_core.declare_point('aged-stream', 'g', 4, 'earliest', null, null, null, 'test')`,
		`select leat.point_outcome('aged-stream', 'g', 3)`,
	},
	{
		"look for a skipped message",
		`select leat.publish('quiet', 'x'), leat_core.declare_point('quiet', 's', 1, 'offset', 1, null, null, 'test'), leat.skip_point('quiet', 's', 1)`,
		`select leat.point_outcome('quiet', 's', 1)`,
	},
	{"read a key", "", `select * from leat.read_key('aged-stream', 'a', max => 2)`},
	{"declare", "", `select leat_core.declare_channel('other', 'queue', 'standard', '{}', 'test')`},
	{"sweep", "", `select leat.sweep(null)`},
	{"trim streams", "", `select leat_core.trim_streams(100)`},
	{"correct sizes", "", `select leat_core.mend_sizes()`},
	{"last use", "", `select leat_core.last_use(leat_core.live_channel('aged-done'))`},
	{"notice a restore", "", `select leat_core.notice_restore(false)`},
	{"look for gaps", "", `select * from leat.log_gaps`},
}

func costsOfRoutine(t *testing.T, pool *pgxpool.Pool) (costs []dbtest.Cost) {
	t.Helper()
	exec(t, pool, `delete from leat.lanes where state = 3`) // remove these lanes, as the background sweeper would once they are due
	exec(t, pool, `vacuum analyze leat.queue_runs, leat.lanes, leat.closed_partitions, leat.stream_spans`)
	for _, r := range routine {
		costs = append(costs, dbtest.Measure(t, pool, r.setup, r.sql))
	}
	return costs
}

func TestAgeCostsNothing_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel(name, 'queue', 'standard', policy::jsonb, 'test')
		from (values ('new', '{}'), ('bounded', '{"limit_bytes": 1000}'), ('fair', '{"key_concurrency": 1}')) c (name, policy)`)
	exec(t, pool, `select leat_core.declare_channel('quiet', 'stream', 'stream', '{"retention_age": "168:00:00"}', 'test')`)
	exec(t, pool, `select leat.publish('quiet', 'x'), leat.publish('bounded', 'x')`)
	size := dbtest.Rounds(4, 100)
	dbtest.Age(t, pool, size)
	exec(t, pool, `create table receipts as
		select position || ':' || message_ids[1] as receipt from leat.events where kind = 'message.delivered' order by position limit 1`)
	small := costsOfRoutine(t, pool)
	dbtest.Age(t, pool, 10*size)
	for i, large := range costsOfRoutine(t, pool) {
		t.Logf("%s: %+v, then %+v", routine[i].name, small[i], large)
		dbtest.RequireFlat(t, routine[i].name, small[i], large)
	}
}

// Closing old log partitions changes how messages are looked up, but never the results.
func TestClosedPartitionsAreRead_Long(t *testing.T) {
	t.Parallel()
	const partitions = 8
	pool := dbtest.New(t)
	dbtest.Age(t, pool, partitions)
	var once, twice []string
	for n := 1; n <= partitions; n++ {
		once, twice = append(once, strconv.Itoa(n)), append(twice, strconv.Itoa(n), strconv.Itoa(n))
	}
	reads := map[string][]string{
		`select payload from leat.poll('aged-waiting', 100)`:                                                                                       twice,
		`select payload from leat.poll('aged-waiting', 1)`:                                                                                         twice[:1],
		`select payload from leat.read_key('aged-stream', 'b')`:                                                                                    once,
		`select payload from leat.read_key('aged-stream', 'b', 2, 3)`:                                                                              once[1:4],
		`select payload from leat_core.stream_contents((leat_core.live_channel('aged-stream')).id, 3, 99)`:                                         twice[3:],
		`select payload from leat_core.stream_contents((leat_core.live_channel('aged-copies')).id, 3, 4)`:                                          twice[3:7],
		`select (select payload from leat_core.next_event(n * 8388608::bigint + 1) where kind = 'message.published') from generate_series(1, 7) n`: once[1:],
		`select a.result::bytea
		 from leat.events e, leat.ack('aged-done', array[e.position || ':' || e.message_ids[1]], partial => true) a
		 where e.kind = 'message.delivered'`: strings.Fields(strings.Repeat("acked ", partitions)),
	}
	conn, err := pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	for _, change := range []string{
		`select`,
		`delete from leat.closed_partitions where low > 2 * 8388608`, // reopen old log partitions, which the session's cached plans still treat as closed
		`select leat.make_partitions()`,
	} {
		exec(t, pool, change)
		for sql, want := range reads {
			tx, err := conn.Begin(ctx)
			require.NoError(t, err)
			rows, _ := tx.Query(ctx, `select convert_from(r.payload, 'UTF8') from (`+sql+`) r (payload)`)
			got, err := pgx.CollectRows(rows, pgx.RowTo[string])
			require.NoError(t, err, sql)
			require.Equal(t, want, got, "%s: %s", change, sql)
			require.NoError(t, tx.Rollback(ctx))
		}
	}
	require.Equal(t, partitions-1, counted(t, pool, `select count(*) from leat.closed_partitions`))
}

func counted(t *testing.T, pool *pgxpool.Pool, sql string) (n int) {
	t.Helper()
	require.NoError(t, pool.QueryRow(ctx, sql).Scan(&n))
	return n
}

// Dead letters, their failure counters and a backlog do not slow down other work on their queue.
func TestBacklogCostsNothing_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('failing', 'queue', 'fifo', '{"circuit_threshold": 3}', 'test'),
		leat_core.declare_channel('bounded', 'queue', 'standard', '{"limit_bytes": 1000000}', 'test')`)
	statements := []string{
		`select leat.publish('failing', 'x', 'healthy')`,
		`select leat_core.alter_channel('bounded', '{"paused": "test"}', 'test')`,
	}
	var costs [2][]dbtest.Cost
	for i, batches := range []int{1, 9} {
		for batch := range batches {
			exec(t, pool, `select leat.publish_batch(c, array_fill('x'::text, array[100]), array(select repeat($1, 50) || n from generate_series(1, 100) n))
				from unnest(array['failing', 'bounded']) c`, fmt.Sprint(i, batch))
			exec(t, pool, `select leat.nack('failing', array(select receipt from leat.poll('failing', 100)), 'deadLetter')`)
		}
		exec(t, pool, `vacuum analyze leat.circuits, leat.queue_runs, leat.lanes, leat.queue_sizes`)
		for _, sql := range statements {
			costs[i] = append(costs[i], dbtest.Measure(t, pool, "", sql))
		}
	}
	for i, sql := range statements {
		t.Logf("%s: %+v, then %+v", sql, costs[0][i], costs[1][i])
		dbtest.RequireFlat(t, sql, costs[0][i], costs[1][i])
	}
}

// A null position in an event lookup, as for a message without a copy, must not make the lookup scan additional log
// partitions.
func TestMissingPositionOpensNoPartition(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	dbtest.Age(t, pool, 8)
	first := texts(t, pool, `select min(position)::text from leat.events`)[0]
	dbtest.BlockPartition(t, pool, 4)
	require.Equal(t, []string{"none", first}, texts(t, pool, `
		select coalesce(e.position::text, 'none')
		from (select set_config('lock_timeout', '5s', true) offset 0) s, leat_core.closed_events(array[null, `+first+`]::bigint[]) e`))
}

// Operations that read the whole log hold the locks of only one part of it at a time.
func TestWholeLogTakesFewLocks_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	dbtest.Age(t, pool, 12)
	conn, err := pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	for _, sql := range []string{
		`select * from leat_core.verify_views(false)`,
		`select * from leat_core.verify_catalog()`,
		`select leat_core.take_snapshot() from generate_series(1, 12); select * from leat_core.verify_snapshots()`,
		`select leat_core.rebuild_dedup(), leat_core.rebuild_keys(), leat_core.snapshot_catalog(1000), leat_core.trim_gaps()`,
		`select * from leat_core.log_pins(), leat_core.log_base(1000), leat_core.plan_compaction(8388608)`,
		`select leat_core.plan_republish(s, 'aged-fifo', null, null, null, null, null, null, null, 0, 'test') from unnest('{aged-stream,aged-done}'::text[]) s`,
	} {
		_, err := conn.Exec(ctx, "rollback; begin; "+sql)
		require.NoError(t, err, sql)
		var locked int
		require.NoError(t, conn.QueryRow(ctx, `select count(*) from pg_locks l join leat.closed_partitions c on c.partition = l.relation
			where l.pid = pg_backend_pid()`).Scan(&locked))
		require.LessOrEqual(t, locked, 1, sql)
	}
}
