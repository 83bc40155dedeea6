package commands_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// sqlLoop is something that an application does again and again from SQL.
type sqlLoop struct {
	name   string
	setup  string // SQL that declares and fills the channel q
	body   string // PL/pgSQL, in which n counts from 1, and id is a variable for the body's own use
	grows  string // the row of "Long transactions" in costs.md that allows its cost to grow
	beside bool   // that row applies only beside an open transaction
}

func declareSQL(name, kind, mode, policy string) string {
	return fmt.Sprintf(`select leat_core.declare_channel('%s', '%s', '%s', '{%s}', 'test');`, name, kind, mode, policy)
}

func sqlLoops() []sqlLoop {
	const (
		roomy    = `"limit_messages": 1000000, "limit_bytes": 1000000`
		batch    = `select leat.publish_batch('q', array_agg('x'::text), array_agg(n::text)) from generate_series(1, 600) n;`
		publish  = `id := leat.publish('q', 'x', n::text);`
		delay    = `perform leat.publish('q', 'x', 'k', deliver_at => now() + '1 hour');`
		receipts = `array(select receipt from leat.poll('q', 1))`
		ack      = `perform leat.ack('q', ` + receipts + `);`
		kill     = publish + `perform leat.nack('q', ` + receipts + `, 'deadLetter');`
		open     = `perform leat.open_circuit('q', n::text);`
	)
	queue := func(policy string) string { return declareSQL("q", "queue", "standard", policy) }
	fifo, dropping := declareSQL("q", "queue", "fifo", roomy), queue(`"limit_messages": 10, "overflow": "dropOldest"`)
	stream, exchange := declareSQL("q", "stream", "stream", `"versioned": true`), declareSQL("x", "exchange", "direct", "")
	point := stream + `select leat.create_point('q', 'p');` + batch
	return []sqlLoop{
		{name: "no limit", setup: queue(""), body: `perform leat.publish('q', 'x', dedup_id => n::text),
			leat.log_id(), leat.settled_position(), leat.make_partitions();`},
		{name: "lasting IDs", setup: queue("") + exchange + `select leat.declare_link('x', 'q', 'exact', '')`, body: `id := leat.publish('x', 'x');
			perform leat.publish('q', 'x', dedup_id => n::text, caused_by => array[id, id + 1]) from generate_series(1, 2);`},
		{name: "limit", setup: queue(roomy), body: publish},
		{name: "savepoints", setup: queue(roomy), body: `begin ` + publish + ` perform 1 / (n % 2); exception when division_by_zero then null; end;`},
		{
			name: "repeatable read", setup: queue(roomy) + `set default_transaction_isolation = 'repeatable read'`, body: publish,
			grows: "Repeatable read and serializable", beside: true,
		},
		{
			name: "links", setup: fifo + exchange + `select leat.declare_link('x', c, 'exact', '') from unnest('{q,also}'::text[]) c`,
			body: `perform leat.publish_batch('x', array['1', '2']);`,
		},
		{name: "dropOldest", setup: dropping, body: publish},
		{name: "deadLetterOldest", setup: queue(`"limit_bytes": 10, "overflow": "deadLetterOldest"`), body: publish},
		{name: "evict delayed", setup: dropping, body: delay, grows: "Evicting delayed messages"},
		{name: "versions", setup: stream, body: `perform leat.append_message('q', 'a', 'x', n - 1), leat.append_messages('q', 'b', array['x'], n - 1);
			perform leat.check_versions('q', jsonb_build_object('a', n)), leat.key_version('q', 'a'), leat.key_offset('q', 'a', n), leat.read_key('q', 'a', n);`},

		{name: "ack", setup: queue(roomy), body: publish + ack},
		{name: "ack in FIFO", setup: fifo, body: `perform leat.publish('q', 'x', 'k');` + ack},
		{name: "ack in turns", setup: queue(`"key_concurrency": 1`), body: publish + ack},
		{name: "release", setup: queue(""), body: publish + `perform leat.release('q', ` + receipts + `); perform leat.extend('q', ` + receipts + `, '1 hour');`},

		{name: "cancel in batches", setup: queue(roomy) + batch, body: `perform leat.cancel('q', n::text);`},
		{name: "cancel in FIFO", setup: fifo + batch, body: `perform leat.cancel('q', n::text);`},
		{name: "cancel one key", setup: queue(""), body: delay + `perform leat.cancel('q', 'k');`, grows: "`leat.cancel`"},

		{name: "recover", setup: queue(""), body: kill + `perform leat.recover('q', array[id]);` + ack},
		{name: "recover all", setup: queue(""), body: kill + `perform leat.recover_all('q');` + ack, grows: "`leat.recover_all`"},
		{name: "circuits", setup: fifo + batch, body: open + `if n % 2 = 0 then perform leat.close_circuit('q', n::text);
			else perform leat.recover_circuit('q', n::text); end if;`},
		{name: "all circuits", setup: fifo + batch, body: open + `perform leat.close_circuits('q');`, grows: "`leat.close_circuits`"},
		{name: "sweep", setup: queue(""), body: publish + ack + `perform leat.sweep(null);`, grows: "`leat.sweep`"},

		{name: "points", setup: point, body: `perform leat.create_point('q', n::text), leat.read_point('q', 'p', 1);
			perform leat.commit_point('q', 'p', n - 1, n - 1); perform leat.point_outcome('q', 'p', n - 1), leat.wait_for_point('q', 'p', n - 1);`},
		{name: "failing point", setup: point, body: `perform leat.fail_point('q', 'p', n - 1, 'no', (select generation from leat.points));
			perform leat.skip_point('q', 'p', n - 1);`, grows: "`leat.fail_point`, `leat.skip_point`"},
		{name: "change links", setup: queue("") + exchange, body: `id := (l.link).id from leat.declare_link('x', 'q', 'exact', n::text) l;
			perform leat.alter_link(id::integer, '{"enabled": false}'); perform leat.delete_link(id::integer);`, grows: "Changing links"},
	}
}

// readsSQL counts the blocks, rows and index entries of Leat's tables that the session has read. PostgreSQL resets these counters
// only between statements.
const readsSQL = `(select sum(pg_stat_get_xact_blocks_fetched(c.oid) + pg_stat_get_xact_tuples_returned(c.oid))
	from pg_class c where c.relnamespace = 'leat'::regnamespace and c.relkind in ('r', 'i'))`

// measure runs the body 600 times, and returns the average reads of the first 200 runs and of the last 200. With beside, each
// run commits, while a transaction that has published to another queue stays open. Otherwise all share a transaction.
func (l sqlLoop) measure(t *testing.T, beside bool) (first, last int) {
	t.Helper()
	b := broker{t: t, pool: dbtest.New(t)}
	exec(t, b.pool, declareSQL("other", "queue", "standard", `"limit_messages": 10`)+declareSQL("also", "queue", "standard", `"limit_bytes": 1000000`))
	conn, err := b.pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	_, err = conn.Exec(ctx, `set statement_timeout = 0; create temporary table reads (n integer, total bigint);`+l.setup)
	require.NoError(t, err)
	body := l.body
	if beside {
		b.keepOpen(`set local idle_in_transaction_session_timeout = 0; select leat.publish('other', 'x')`)
		body += `commit;`
	}
	_, err = conn.Exec(ctx, `do $$ declare id bigint; begin
		for n in 0 .. 600 loop
			if n > 0 then `+body+` end if;
			if n % 200 = 0 then insert into reads values (n, `+readsSQL+`); end if;
		end loop; end $$`)
	require.NoError(t, err)
	require.NoError(t, conn.QueryRow(ctx, `select (r[2] - r[1]) / 200, (r[4] - r[3]) / 200 from (select array_agg(total order by n) from reads) a (r)`).Scan(&first, &last))
	require.Empty(t, texts(t, b.pool, `select w::text from leat_core.wrong_sizes() w`))
	return first, last
}

// A call of an SQL function costs the same however many came before it, both in one transaction and beside an open one. The
// only exceptions are listed in docs/reference/costs.md, and the cost of each of those must really grow.
func TestSQLCallsDoNotGrow_Cost(t *testing.T) { // not parallel: it counts what the database reads
	for _, l := range sqlLoops() {
		for situation, beside := range map[string]bool{"many calls in one transaction": false, "beside an open transaction": true} {
			t.Run(l.name+"/"+situation, func(t *testing.T) {
				first, last := l.measure(t, beside)
				t.Logf("%d reads at first, and then %d", first, last)
				// A scan that passes one entry for each earlier call makes a difference of 400.
				grown := last > first+150
				require.Equal(t, l.grows != "" && (beside || !l.beside), grown, "whether the cost grows")
			})
		}
	}
}

// Every function that applications can call needs a loop in the test above, and every exception a row in costs.md.
func TestSQLLoopsCallEveryFunction(t *testing.T) {
	t.Parallel()
	loops := sqlLoops()
	functions := texts(t, dbtest.Borrow(t), `select 'leat.' || proname || '(' from pg_proc where pronamespace = 'leat'::regnamespace`)
	require.NotEmpty(t, functions)
	for _, call := range functions {
		assert.True(t, slices.ContainsFunc(loops, func(l sqlLoop) bool { return strings.Contains(l.body, call) }), "sqlLoops has no call of %s)", call)
	}
	costs, err := os.ReadFile("../docs/reference/costs.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(costs), "\n## Long transactions\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, l := range loops {
		assert.True(t, l.grows == "" || strings.Contains(section, "\n| "+l.grows+" |"), "costs.md does not list the exception of %s", l.name)
	}
}
