package commands_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// fillSingly publishes n messages under 10 long routing keys, such that each gets its own row in leat.queue_runs. With
// delayed, they are due tomorrow.
func fillSingly(t *testing.T, pool *pgxpool.Pool, queue string, n int, delayed bool) {
	t.Helper()
	exec(t, pool, `select leat.publish_batch($1, array_agg('x'::text), array_agg(repeat('k', 100) || n % 10),
			deliver_ats => array_agg(now() + interval '1 day' + n * interval '1 ms') filter (where $3),
			expires_ats => array_agg(now() + interval '2 days' + n * interval '1 ms'))
		from generate_series(1, $2) n`, queue, n, delayed)
}

func declareQueues(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	exec(t, pool, `select leat_core.declare_channel(name, 'queue', mode, policy::jsonb, 'test')
		from (values ('plain', 'standard', '{}'), ('fair', 'standard', '{"key_concurrency": 1000}'),
			('aged', 'standard', '{"priority_ageing": "1 s"}'), ('fifo', 'fifo', '{}')) c (name, mode, policy)`)
}

// requireFlatAfter checks that statements cost about the same after grow(n) as after a further grow(9 * n).
func requireFlatAfter(t *testing.T, pool *pgxpool.Pool, n int, grow func(n int), setup string, statements ...string) {
	t.Helper()
	var costs [2][]dbtest.Cost
	for i, more := range []int{n, 9 * n} {
		grow(more)
		for _, sql := range statements {
			costs[i] = append(costs[i], dbtest.Measure(t, pool, setup, sql))
		}
	}
	for i, sql := range statements {
		t.Logf("%.100s: %+v, then %+v", sql, costs[0][i], costs[1][i])
		dbtest.RequireFlat(t, sql, costs[0][i], costs[1][i])
	}
}

func TestDelayedMessagesCostNothing_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	declareQueues(t, pool)
	exec(t, pool, `select leat_core.declare_channel('x', 'exchange', 'fanout', '{}', 'test'), leat.declare_link('x', 'plain');
		create table last (id bigint)`)
	requireFlatAfter(t, pool, 400, func(n int) {
		for _, queue := range []string{"plain", "fair"} {
			fillSingly(t, pool, queue, n, true)
			fillSingly(t, pool, queue, 10, false)
		}
		exec(t, pool, `truncate last;
			select leat.publish_batch(c, array['x'], array['z'], deliver_ats => array[now() + interval '1 day']) from unnest('{plain,x}'::text[]) c;
			insert into last select first_id from leat.queue_runs order by 1 desc limit 2`)
		exec(t, pool, `vacuum analyze leat.queue_runs`)
	}, "",
		`select leat.poll('plain', 1, routing_keys => array[repeat('k', 100) || 1])`,
		`select leat.poll('fair', 10)`,
		`select leat_core.count_ready('plain', null, null, null)`,
		`select leat_core.change_waiting((leat_core.live_channel('plain')).id, l.id, 'message.purged', 'test') from last l`,
	)
}

// G9: while an old snapshot blocks vacuum, polls from SQL and an idle broker's background work do not scan the dead
// rows of acked messages.
func TestAckedMessagesCostNothing_Long(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	declareQueues(t, pool)
	holder, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, holder.Rollback(ctx)) })
	_, err = holder.Exec(ctx, `select`)
	require.NoError(t, err)
	requireFlatAfter(t, pool, 250, func(n int) {
		for _, queue := range []string{"plain", "fair", "aged"} {
			fillSingly(t, pool, queue, n, false)
		}
		exec(t, pool, `select leat.publish_batch('fifo', array_agg('x'::text), array_agg(n::text)) from generate_series(1, $1) n`, n)
		for _, queue := range []string{"plain", "fair", "aged", "fifo"} {
			for counted(t, pool, fmt.Sprintf(`select count(*) from leat.ack('%s', array(select receipt from leat.poll('%[1]s', 250, '1 hour')))`, queue)) > 0 {
				continue
			}
		}
	}, `set local enable_seqscan = off; set local enable_bitmapscan = off`,
		`select leat.poll(q, 1) from unnest('{plain,fair,aged,fifo}'::text[]) q`,
		`select leat.poll('plain', 1, routing_keys => array[repeat('k', 100) || 1])`,
		`select leat.poll('fair', 1) from leat.publish('fair', 'x', 'k')`,
		`select leat_core.count_ready('plain', null, null, null)`,
		`select leat_core.ready_keys(c.id, '{a,b}') from leat.channels c`,
		`select leat_core.sweep(null, '250 ms')`,
		strings.Replace(commands.LookSQL, "$1", "array(select id from leat.channels)", 1),
	)
}

// Raising a queue's floor past an open transaction does not hide the messages that this transaction makes ready.
func TestFloorHidesNothing(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	declareQueues(t, pool)
	for _, queue := range []string{"plain", "fair", "fifo"} {
		for _, sql := range []string{
			`select leat.release($1, array[$2])`,
			`select leat.nack($1, array[$2], delay => '0')`,
			`select leat.publish($1, 'x', 'a') from leat.ack($1, array[$2])`,
		} {
			exec(t, pool, `select leat.publish($1, 'x', 'a')`, queue)
			receipt := texts(t, pool, `select receipt from leat.poll($1)`, queue)[0]
			raise := func() {
				exec(t, pool, `select leat.publish($1, 'y', 'b')`, queue)
				exec(t, pool, `select leat.ack($1, array(select receipt from leat.poll($1, routing_keys => '{b}')))`, queue)
				exec(t, pool, fallBehindSQL)
				exec(t, pool, `select leat_core.raise_floor(leat_core.live_channel($1))`, queue)
			}
			raise()
			require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, sql, queue, receipt)
				raise()
				return err
			}))
			require.Len(t, texts(t, pool, `select result from leat.ack($1, array(select receipt from leat.poll($1)))`, queue), 1, "%s: %s", queue, sql)
		}
	}
}

// The length of a long queue is exact after every kind of change, and its cost does not grow with the queue.
func TestReadyOfALongQueue_Long(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	declareQueues(t, pool)
	b := commands.New(commands.Config{Pool: pool})
	exact := func(why string) {
		got, err := b.Ready(ctx, "plain")
		require.NoError(t, err)
		require.EqualValues(t, counted(t, pool, `select count(*) from leat.queue_messages
			where channel = 'plain' and state = 'ready' and (expires_at <= now()) is not true`), got, why)
	}
	var costs []dbtest.Cost
	for _, n := range []int{400, 3600} {
		fillSingly(t, pool, "plain", n, false)
		exec(t, pool, `vacuum analyze leat.queue_runs`)
		exact("first")
		exact("with a tally")
		tally := texts(t, pool, `select concat_ws(', ', since, held, runs) from leat_core.count_ready('plain', 0, null, null)`)[0]
		costs = append(costs, dbtest.Measure(t, pool, `select leat.publish('plain', 'x')`, `select leat_core.count_ready('plain', `+tally+`)`))
	}
	dbtest.RequireFlat(t, "count", costs[0], costs[1])

	const three = `array(select receipt from leat.poll('plain', 3))`
	for _, sql := range []string{
		`select leat.publish('plain', 'x'), leat.publish('fair', 'x')`,
		`select ` + three,
		`select leat.ack('plain', ` + three + `)`,
		`select leat.release('plain', ` + three + `)`,
		`select leat.nack('plain', ` + three + `, delay => '1 hour')`,
		`select leat.nack('plain', ` + three + `, 'deadLetter')`,
		`select leat.recover_all('plain')`,
		`select leat.nack('plain', ` + three + ` || ` + three + `, 'discard')`,
		`select leat.publish_batch('plain', array['x'], expires_ats => array[now() + interval '1 hour'])`,
		`update leat.queue_runs set expires_at = now() where expires_at < now() + interval '1 day'`,
		`select leat.sweep(null)`,
	} {
		require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, sql)
			exec(t, pool, `select leat.publish('plain', 'x')`)
			exact("during " + sql)
			return err
		}))
		exact(sql)
	}
	exec(t, pool, `select leat_core.delete_channel('plain', true, 'test'), leat_core.declare_channel('plain', 'queue', 'standard', '{}', 'test')`)
	exact("another queue of that name")
}

// A new message triggers no leasing queries for long polls that wait for other routing keys, whatever else is ready in
// the queue.
func TestNoClaimsForOtherKeys(t *testing.T) {
	t.Parallel()
	const polls = 20
	b, counter := traced(t)
	for queue, mode := range map[string]string{"s": spec.Standard, "f": spec.FIFO} {
		b.declare(queue, mode, commands.PolicyPatch{})
		got := make(chan []commands.Delivery, polls)
		for i := range polls {
			go func() {
				deliveries, err := b.Poll(ctx, commands.PollRequest{Queue: queue, Max: 1, Wait: time.Minute, RoutingKeys: []string{fmt.Sprint(i)}})
				assert.NoError(t, err)
				got <- deliveries
			}()
		}
		require.Eventually(t, func() bool { return b.Waiting() == polls }, timeout, time.Millisecond)
		for i := range polls {
			if i == 3 {
				for unwanted := range polls {
					b.publishTexts(queue, fmt.Sprint("unwanted", unwanted), "x")
				}
			}
			before := counter.claims.Load()
			b.publishTexts(queue, fmt.Sprint(i), "x")
			deliveries := <-got
			require.Len(t, deliveries, 1)
			require.Equal(t, fmt.Sprint(i), deliveries[0].RoutingKey)
			if i < polls/2 {
				require.LessOrEqual(t, counter.claims.Load()-before, int64(2), mode)
			}
		}
	}
}

func TestReadyKeysOfMixedRuns(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	declareQueues(t, pool)
	const ready = `select k from unnest(leat_core.ready_keys((leat_core.live_channel('plain')).id, '{a,b}')) k`
	exec(t, pool, `select leat.publish_batch('plain', array['1', '2'], array['x', 'a'])`)
	require.Equal(t, []string{"a"}, texts(t, pool, ready))
	fillSingly(t, pool, "plain", 5, false)
	require.Contains(t, texts(t, pool, ready), "a")
}
