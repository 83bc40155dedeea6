package commands_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func (b broker) cancelKey(queue, key string) int {
	b.t.Helper()
	cancelled, err := b.Cancel(ctx, commands.CancelRequest{Queue: queue, Actor: "ann", RoutingKey: key})
	require.NoError(b.t, err)
	return int(cancelled.Removed)
}

func (b broker) execute(sql string, args ...any) {
	b.t.Helper()
	_, err := b.pool.Exec(ctx, sql, args...)
	require.NoError(b.t, err)
}

// replacement replaces the waiting messages of m's key by m.
func replacement(queue string, m commands.Message) commands.Transaction {
	return commands.Transaction{
		Cancel:  []commands.CancelRequest{{Queue: queue, RoutingKey: m.RoutingKey}},
		Publish: []commands.PublishRequest{{Channel: queue, Messages: []commands.Message{m}}},
	}
}

func TestCancelByKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	const key = "order-4711"
	for _, queue := range []string{spec.Standard, spec.FIFO} {
		b.declare(queue, queue, commands.PolicyPatch{})
		b.publishTexts(queue, key, "in flight")
		held := b.receive(queue, 1)
		b.execute(`select leat.publish_batch($1, '{1,2,3,4}'::text[], array['a', $2, 'b', $2])`, queue, key)
		b.publish(queue, commands.Message{RoutingKey: key, Delay: time.Hour}, commands.Message{RoutingKey: "c", Delay: time.Hour})
		// At repeatable read, a published FIFO message is staged in leat.unplaced until the background sweeper moves it
		// into its queue.
		require.NoError(t, pgx.BeginTxFunc(ctx, b.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `select leat.publish($1, '5', $2, priority => (7 * ($1 = 'standard')::integer)::smallint)`, queue, key)
			return err
		}))
		require.NoError(t, begin(t, b.pool, fmt.Sprintf(`select leat.cancel('%s', 'a')`, queue)).Rollback(ctx))

		require.Equal(t, 4, b.cancelKey(queue, key))
		require.Zero(t, b.cancelKey(queue, key))
		require.Equal(t, "delayed:1 in_flight:1 ready:2", b.states(queue))
		require.Equal(t, 1, b.ack(queue, held...).Settled)
		require.Equal(t, []string{"1", "3"}, payloads(b.receive(queue, 2)))

		_, err := b.Transact(ctx, replacement(queue, commands.Message{RoutingKey: "c", Payload: []byte("now")}))
		require.NoError(t, err)
		require.Equal(t, []string{"now"}, payloads(b.receive(queue, 1)), "the key no longer waits for its delayed message")
	}
	b.verify()
	b.erase(commands.EraseRequest{RoutingKey: new(key)})
	require.Empty(t, b.traces(key))

	for _, bad := range []string{"", strings.Repeat("k", 256)} {
		_, err := b.Cancel(ctx, commands.CancelRequest{Queue: "fifo", RoutingKey: bad})
		require.Equal(t, "routingKey", refusal(t, err).Field)
		_, err = b.pool.Exec(ctx, `select leat.cancel('fifo', $1)`, bad)
		require.ErrorContains(t, err, "LE003")
	}
	_, err := b.Transact(ctx, replacement("typo", commands.Message{RoutingKey: key}))
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	require.Contains(t, refusal(t, err).Field, "cancel[0]")
}

func TestConcurrentReplacementsLeaveOneMessage_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, queue := range []string{spec.Standard, spec.FIFO} {
		b.declare(queue, queue, commands.PolicyPatch{})
		b.execute(`select leat.publish_batch($1, '{1,2}'::text[], '{a,b}') from generate_series(1, 10)`, queue)
		var writers errgroup.Group
		for range 8 {
			for _, key := range []string{"a", "b", "new"} {
				writers.Go(func() error {
					_, err := b.Transact(ctx, replacement(queue, commands.Message{RoutingKey: key, Delay: time.Hour}))
					return err
				})
				writers.Go(func() error {
					_, err := b.pool.Exec(ctx, `select leat.cancel($1, $2), leat.publish($1, '1', $2)`, queue, key)
					return err
				})
			}
		}
		require.NoError(t, writers.Wait())
		require.Equal(t, []string{"a", "b", "new"}, texts(t, b.pool, `select routing_key from leat.queue_messages where channel = '`+queue+`' order by 1`))
	}
	b.verify()
}

// A cancellation waits for a transaction that takes one of its messages, and so splits the run that holds them.
func TestCancelFollowsASplitRun(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.execute(`select leat.publish_batch('q', '{1,2,3,4,5}'::text[], '{a,a,b,a,c}')`)
	other := begin(t, b.pool, `select leat.poll('q', 1, '1 h'); select leat.cancel('q', 'b')`)
	var (
		cancelling errgroup.Group
		cancelled  int
	)
	cancelling.Go(func() error { return b.pool.QueryRow(ctx, `select leat.cancel('q', 'a')`).Scan(&cancelled) })
	require.Eventually(t, func() bool {
		return len(texts(t, b.pool, `select query from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`)) > 0
	}, timeout, 10*time.Millisecond)
	require.NoError(t, other.Commit(ctx))
	require.NoError(t, cancelling.Wait())
	require.Equal(t, 2, cancelled)
	require.Equal(t, "in_flight:1 ready:1", b.states("q"))
	b.verify()
}

func TestRetriedReplacementKeepsItsMessage(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "k", "old")
	request := replacement("q", commands.Message{RoutingKey: "k", Payload: []byte("new"), DedupID: "d"})
	transact := func() (removed []int64) {
		result, err := b.Transact(ctx, request)
		require.NoError(t, err)
		for _, part := range result.Cancel {
			removed = append(removed, part.Removed)
		}
		return removed
	}
	require.Equal(t, []int64{1}, transact())
	require.Equal(t, []int64{0}, transact())

	b.publishTexts("q", "other", "old")
	fresh := replacement("q", commands.Message{RoutingKey: "other", Payload: []byte("fresh")})
	request.Cancel, request.Publish = append(request.Cancel, fresh.Cancel...), append(request.Publish, fresh.Publish...)
	require.Equal(t, []int64{0, 1}, transact())
	require.Equal(t, []string{"new", "fresh"}, payloads(b.poll(commands.PollRequest{Queue: "q", Max: 10})))
	b.verify()
}

// A cancelled message keeps its dedup ID. So a transaction that cancels it and publishes it again would leave neither.
func TestDuplicateOfACancelledMessage(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Fanout)
	for _, queue := range []string{spec.Standard, spec.FIFO} {
		b.declare(queue, queue, commands.PolicyPatch{})
		m := commands.Message{RoutingKey: "k", Payload: []byte("1"), DedupID: "d"}
		b.publish(queue, m)
		_, err := b.Transact(ctx, replacement(queue, m))
		require.Equal(t, domain.DedupConflict, refusal(t, err).Code)
		require.Equal(t, "publish[0].dedupId", refusal(t, err).Field)

		link := b.link("x", queue, spec.Match{})
		b.execute(`select leat.publish('x', '1', 'copy', dedup_id => $1)`, queue)
		b.execute(`select leat.delete_link($1)`, link.ID)
		for _, sql := range []string{
			`select leat.cancel('@', 'k'); select leat.publish('@', '1', 'k', dedup_id => 'd')`,
			`savepoint s; select leat.cancel('@', 'k'); release s; select leat.publish_batch('@', array['0', '1'], '{k,k}', dedup_ids => '{c,d}')`,
			`select leat.cancel('@', 'copy'); select leat.publish('x', '1', 'copy', dedup_id => '@')`,
			`select leat.publish('@', '1', 'new', dedup_id => 'n' || i) from generate_series(1, 9) i;
			 select leat.cancel('@', 'new'); select leat.publish('@', '1', 'new', dedup_id => 'n5')`,
		} {
			tx := begin(t, b.pool, `select`)
			_, err := tx.Exec(ctx, strings.ReplaceAll(sql, "@", queue))
			require.ErrorContains(t, err, "which this transaction has cancelled", sql)
			require.NoError(t, tx.Rollback(ctx))
		}
		require.Equal(t, "ready:2", b.states(queue))

		// What another transaction has cancelled meanwhile stays a duplicate.
		tx := begin(t, b.pool, `select leat.cancel('`+queue+`', 'none'), pg_current_xact_id()`)
		require.Equal(t, 1, b.cancelKey(queue, "k"))
		_, err = tx.Exec(ctx, `select leat.publish($1, '1', 'k', dedup_id => 'd')`, queue)
		require.NoError(t, err)
		require.NoError(t, tx.Commit(ctx))
		require.Equal(t, "ready:1", b.states(queue))
	}
	b.verify()
}

// fill publishes batches of 1,000 messages with the keys BATCH-1 to BATCH-1000, and brings the key index up to date.
func (b broker) fill(channel string, from, to int) {
	b.t.Helper()
	b.execute(`
		select leat.publish_batch($1, array_fill('1'::text, '{1000}'), array(select n || '-' || generate_series(1, 1000)))
		from generate_series($2::integer, $3) n`, channel, from, to)
	b.execute(`do $$ begin while leat_core.index_keys(1) loop end loop; end $$`)
}

func TestCancelCostsWhatItCancels_Cost(t *testing.T) { // not parallel: it counts what the database reads
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("copies", spec.Standard, commands.PolicyPatch{})
	b.declare("fifo", spec.FIFO, commands.PolicyPatch{})
	b.link("q", "copies", spec.Match{})
	conn, err := b.pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	key := 0
	blocks := func(queue string) int {
		least := 1 << 30
		for range 3 { // the first calls also read the catalog
			var plans []struct {
				Plan struct {
					Rows float64 `json:"Actual Rows"`
					Hit  int     `json:"Shared Hit Blocks"`
					Read int     `json:"Shared Read Blocks"`
				}
			}
			key += 50
			require.NoError(t, conn.QueryRow(ctx, fmt.Sprintf(`explain (analyze, buffers, format json) select where leat.cancel('%s', '3-%d') = 1`, queue, key)).Scan(&plans))
			require.NotZero(t, plans[0].Plan.Rows, "it has cancelled one message")
			least = min(least, plans[0].Plan.Hit+plans[0].Plan.Read)
		}
		return least
	}
	b.fill("q", 1, 5)
	b.fill("fifo", 3, 3)
	small := map[string]int{"q": blocks("q"), "copies": blocks("copies"), "fifo": blocks("fifo")}
	b.fill("q", 6, 50)
	b.fill("fifo", 4, 12)
	for queue, before := range small {
		after := blocks(queue)
		t.Logf("%s: %d blocks, and %d with ten times the backlog", queue, before, after)
		require.Less(t, after, before+45, "%s: even a scan of an index would read 60 further blocks", queue)
	}
}

// In a long backlog, a cancellation finds messages whose IDs are far from the first ID of their batch, or from their
// event's log position.
func TestCancelFindsDistantMessages_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("source", spec.Standard, commands.PolicyPatch{})
	b.link("source", "q", spec.Match{})
	b.execute(`
		alter sequence leat.position_seq increment 3000; -- as if other publishers drew ids in between
		select leat.publish_batch('q', '{1,2,3,4,5}'::text[], '{first,upgraded,examined,rebuilt,published}');
		alter sequence leat.position_seq increment 1`)
	b.fill("q", 1, 5)
	require.Equal(t, 1, b.cancelKey("q", "published"))
	b.execute(`select leat_core.rebuild_views()`)
	require.Equal(t, 1, b.cancelKey("q", "rebuilt"))

	b.execute(`
		with narrow as (delete from leat.queue_runs where routing_key in ('first', 'upgraded', 'examined') returning *)
		insert into leat.queue_runs (channel_id, fifo, state, rank, first_id, ids, keys) -- store the messages in a single row, as release 1.3.0 did
		select min(channel_id), false, 0, 9, min(first_id), array_agg(first_id order by first_id), array_agg(routing_key order by first_id) from narrow;
		insert into leat.wide_runs (channel_id, first_id, last_id) select 0, 0, last_value from leat.position_seq`)
	require.Equal(t, 1, b.cancelKey("q", "examined"))
	b.execute(`select leat_core.find_wide_runs()`)
	require.Equal(t, []string{"3000"}, texts(t, b.pool, `select (last_id - first_id)::text from leat.wide_runs`))
	require.Equal(t, 1, b.cancelKey("q", "upgraded"))

	// Create copies whose IDs lie within the log range that the routing key index will cover, but whose event lies
	// beyond it.
	b.execute(`alter sequence leat.position_seq increment 1500; select leat.publish_batch('source', '{1,2}'::text[], '{x,y}')`)
	b.execute(`
		select leat_core.add_key_span(low, high, 0, leat_core.entries_in(low, high))
		from (select max(high) as low from leat.key_spans) s, (select max(position) as high from leat.events) e`)
	require.Equal(t, 1, b.cancelKey("q", "x"))
	b.verify()
}
