package eventstore_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

const endPartitionSQL = `select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions where high > leat_core.settled_position()`

func (c *chain) number(sql string, args ...any) (n int64) {
	c.t.Helper()
	require.NoError(c.t, c.pool.QueryRow(c.t.Context(), sql, args...).Scan(&n))
	return n
}

// expire ends and seals the current partition.
func (c *chain) expire() {
	c.t.Helper()
	c.exec(endPartitionSQL)
	c.exec(`select leat_core.append('access.denied', null, 'test')`)
	require.NoError(c.t, c.store.SealAll(c.t.Context(), 0))
}

func (c *chain) compact() {
	c.t.Helper()
	c.expire()
	require.NotZero(c.t, c.drop())
	require.Empty(c.t, c.verify(nil).Faults)
}

func (c *chain) kept() int64 {
	c.t.Helper()
	return c.number(`select count(*) from leat.events where position < (select first_position from leat.log_begin)`)
}

func TestCompactionKeepsWhatIsNeeded_Long(t *testing.T) {
	t.Parallel()
	const ack = `select leat.ack('q', array(select receipt from leat.poll('q', 1)));`
	for name, held := range map[string]struct {
		needs, spares string
		events        int64
	}{
		"waiting": {`select leat.publish('q', 'x')`, ack, 1},
		"dead":    {`select leat.publish('q', 'x'); select leat.nack('q', array(select receipt from leat.poll('q', 1)), 'deadLetter')`, `select leat.recover_all('q');` + ack, 3},
		"stream":  {`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'); select leat.publish('s', 'x')`, `select leat_core.delete_channel('s', true, 'test')`, 1},
		"dedup": {
			`select leat_core.alter_channel('q', '{"dedup_window": "1 hour"}', 'test'); select leat.publish('q', 'x', dedup_id => 'd');` +
				ack + `select leat_core.alter_channel('q', '{"dedup_window": "1 s"}', 'test')`, `delete from leat.dedup`, 3,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newSmallLog(t)
			c.exec(held.needs)
			c.compact()
			c.compact()
			require.Equal(t, held.events, c.kept())
			require.Zero(t, c.drop())
			c.whole()
			if name == "dedup" {
				require.Less(t, c.number(`select leat.publish('q', 'x', dedup_id => 'd')`), int64(smallPartition))
				_, err := c.pool.Exec(t.Context(), `select leat.publish('q', 'other', dedup_id => 'd')`)
				require.ErrorContains(t, err, "dedup")
			}
			c.exec(held.spares)
			require.NotZero(t, c.drop())
			require.Zero(t, c.kept())
			require.Empty(t, c.verify(nil).Faults)
		})
	}
}

// Compaction merges small partitions. Otherwise a few long-lived messages in each would keep every partition's table
// from being dropped.
func TestCompactionMergesSmallPartitions_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	for _, partitions := range []int{1, 1, 3} { // how many partitions expire together
		for range partitions {
			c.exec(`select leat.publish('q', (count(*) + 1)::text) from leat.queue_messages`)
			c.expire()
			c.expire()
		}
		c.compact()
		require.EqualValues(t, 1, c.number(`select count(*) from leat.partitions, leat.log_begin where high <= first_position`))
	}
	payloads := `select string_agg(convert_from(payload, 'UTF8'), '')::bigint from leat.poll('q', $1)`
	require.EqualValues(t, 12, c.number(payloads, 2), "before the merged partition is closed")
	c.whole()
	require.EqualValues(t, 345, c.number(payloads, 9))
}

// One broker's retention may replace a closed partition while another broker looks for partitions to close.
func TestPartitionIsCompactedWhileOthersAreClosed_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat.publish('q', 'x')`)
	c.expire()
	c.expire()
	c.expire()
	c.exec(`select leat.make_partitions()`)
	c.exec(`create function pause() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(4711); return null; end';
		create trigger pause after delete on leat.closed_partitions execute function pause()`)
	gate, err := c.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = gate.Rollback(t.Context()) }()
	_, err = gate.Exec(t.Context(), `select pg_advisory_xact_lock(4711)`)
	require.NoError(t, err)

	closed := make(chan error, 1)
	go func() {
		_, err := c.pool.Exec(t.Context(), `select leat_core.close_partitions()`)
		closed <- err
	}()
	require.Eventually(t, func() bool {
		return c.number(`select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'advisory'`) == 1
	}, time.Minute, 10*time.Millisecond)
	require.NotZero(t, c.drop())
	require.NotZero(t, c.number(`select count(*) from leat.closed_partitions c join leat_core.open_partitions() p using (high)`), "replaced")
	require.NoError(t, gate.Rollback(t.Context()))
	require.NoError(t, <-closed)
	require.EqualValues(t, 1, c.number(`select count(*) from leat.poll('q', 1)`))
}

// A merged partition must be readable while leat.closed_partitions still describes the partitions that it has replaced.
func TestMergedPartitionIsReadBeforeItIsClosed_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	for _, stream := range []string{"first", "second"} {
		c.exec(`select leat_core.declare_channel($1, 'stream', 'stream', '{"versioned": true}', 'test'), leat.publish($1, 'x', 'k')`, stream)
		c.expire()
	}
	c.expire()
	c.exec(`select leat.make_partitions()`)
	require.NotZero(t, c.drop())
	require.EqualValues(t, 1, c.number(`select count(*) from leat.partitions, leat.log_begin where high <= first_position`))
	require.EqualValues(t, 2, c.number(`select count(*) from leat.channels c, leat_core.last_events(null, array[c.id]) where c.kind = 'stream'`))
	require.EqualValues(t, 2, c.number(`select count(*) from leat.channels c
		join leat.events e on e.channel_id = c.id and e.stream_offset = 0
		where e.position <@ any (leat_core.stream_parts(c.id, 1))`))
}

// Compaction keeps an event with a batch of copies because one of them is still queued. The others must not reappear,
// although their ack events are dropped.
func TestCompactionForgetsFinishedCopies_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'); select leat.declare_link('s', 'q');
		select leat.publish_batch('s', array['a', 'b', 'c']::bytea[])`)
	c.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 2)))`)
	c.compact()
	c.whole()
	require.EqualValues(t, 1, c.number(`select count(*) from leat.queue_messages`))

	c.exec(`select leat_core.begin_republish(leat_core.plan_republish('s', 'q', null, null, null, null, null, null, null, 0, 'test'), 'test');
		select leat_core.republish(r, 'test', 10, 0) from leat.republishes r`)
	require.EqualValues(t, 4, c.number(`select count(*) from leat.queue_messages`))
}

// Verification detects tampering with the events that retention kept, and a compaction does not hide it by giving them
// new digests.
func TestCompactionAndTampering_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat.publish_batch('q', array['a', 'b', 'c', 'd']::bytea[])`)
	for range 2 {
		c.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 1)))`)
		c.expire()
		c.tamper(`update leat.events set payload = 'D' where payload = 'd'`)
		kinds, _ := c.faults()
		require.Equal(t, []domain.FaultKind{domain.FaultChanged}, kinds)
		_, err := c.retention().Drop(t.Context())
		require.ErrorContains(t, err, "differ from their seal")
		c.tamper(`update leat.events set payload = 'd' where payload = 'D'`)
		c.compact()
	}
	_, err := c.pool.Exec(t.Context(), `delete from leat.events_1`)
	require.ErrorContains(t, err, "append-only")
	c.exec(`drop table leat.events_1`)
	kinds, _ := c.faults()
	require.Equal(t, []domain.FaultKind{domain.FaultRemoved}, kinds)
}

// On a log without seals, only the Merkle tree covers the events that retention kept. A change of one stops the next
// compaction before it stores anything, so retention continues once the change is undone.
func TestCompactionAndTamperingWithoutSeals_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat.publish_batch('q', array['a', 'b', 'c', 'd']::bytea[])`)
	changed := c.number(`select position from leat.events where payload = 'd'`)
	endPartition := func() {
		c.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 1)))`)
		c.exec(endPartitionSQL)
		c.exec(`select leat_core.append('access.denied', null, 'test')`)
	}
	endPartition()
	require.NotZero(t, c.drop())

	endPartition()
	c.tamper(`update leat.events set payload = 'D' where payload = 'd'`)
	_, err := c.retention().Drop(t.Context())
	require.Regexp(t, fmt.Sprintf(`at the positions \[[\d ]*\b%d\b[\d ]*\] was changed`, changed), err)
	c.tamper(`update leat.events set payload = 'd' where payload = 'D'`)
	require.NotZero(t, c.drop())
	endPartition()
	require.NotZero(t, c.drop())
}

// A compacted partition with few unneeded events is not copied again, and the acked and erased messages left in it do
// no harm.
func TestCompactionLeavesLittleWaste_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat.publish('q', noise) -- too much to be merged with the next partition
		from (select string_agg(sha256(n::text::bytea), '') from generate_series(1, 11000) n) s (noise), generate_series(1, 50)`)
	c.exec(endPartitionSQL)
	require.NotZero(t, c.drop()) // compact while the log has no hash chain yet
	c.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 1)))`)
	require.NoError(t, c.redacting(domain.Position(c.number(`select max(message_id) from leat.queue_messages`)),
		`select leat_core.purge_erased(array[max(message_id)], 'test'), leat_core.erase_contents(array[max(message_id)], 'test', null) from leat.queue_messages`))
	c.compact()
	require.EqualValues(t, 51, c.kept())
	c.whole()
	require.EqualValues(t, 48, c.number(`select count(*) from leat.queue_messages`))
}

// A reader, such as pg_dump, may have taken its snapshot before the compaction.
func TestCompactionUnderOldSnapshot_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat.publish('q', convert_to(repeat(md5(i::text), 30000), 'UTF8')) from generate_series(1, 7) i;
		select leat.publish_batch('q', array_fill('x'::bytea, '{40}')); select leat.poll('q', 47)`) // a batch from which compaction removes padding (leat_core.pack_partition)
	const sizeSQL = `select coalesce(sum(length(payload || 'x')), 0) from leat.events`
	want := c.number(sizeSQL)
	require.NoError(t, pgx.BeginTxFunc(t.Context(), c.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		var got int64
		require.NoError(t, tx.QueryRow(t.Context(), `select 0`).Scan(&got))
		c.compact()
		require.NoError(t, tx.QueryRow(t.Context(), sizeSQL).Scan(&got))
		require.Equal(t, want, got)
		return nil
	}))
}

// keptShare publishes batches of 100 messages to a queue, and keeps one message per batch, as a dead letter or in a
// stream. It returns the partition's size after retention, as a percentage of its size before.
func keptShare(t testing.TB, pool *pgxpool.Pool, keep string, batches, size int) float64 {
	t.Helper()
	ctx := context.Background()
	exec := func(sql string) {
		_, err := pool.Exec(ctx, sql)
		require.NoError(t, err)
	}
	bytes := func() (n float64) {
		require.NoError(t, pool.QueryRow(ctx, `select pg_total_relation_size('leat.events_1')`).Scan(&n))
		return n
	}
	exec(`select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	exec(`alter table leat.events_1 set (autovacuum_enabled = off)`) // retention would wait for autovacuum
	round := map[string]string{
		"stream": `select leat.publish('s', %[1]s), leat.publish_batch('q', array_fill(%[1]s, '{99}'));
			select leat.ack('q', array(select receipt from leat.poll('q', 100)))`,
		"dead": `select leat.publish_batch('q', array_fill(%s, '{100}'));
			select (select count(*) from leat.nack('q', r[1:1], 'deadLetter')), (select count(*) from leat.ack('q', r[2:]))
			from (select array_agg(receipt) from leat.poll('q', 100)) p (r)`,
	}[keep]
	for range batches {
		exec(fmt.Sprintf(round, fmt.Sprintf("repeat('x', %d)::bytea", size)))
	}
	exec(endPartitionSQL)
	before := bytes()
	_, err := (&eventstore.Retention{Store: eventstore.New(pool), Age: 1}).Drop(ctx)
	require.NoError(t, err)
	return 100 * bytes() / before
}

func TestCompactionFreesTheDisk_Long(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	require.Less(t, keptShare(t, c.pool, "dead", 100, 1000), 5.0)
	require.EqualValues(t, 300, c.kept())
	require.Less(t, c.number(`select max(pg_column_size(message_ids)) from leat.events_1`), int64(400), "100 ids are compressed")
	require.Less(t, c.number(`select pg_table_size('leat.events_1')`), int64(100*2000), "no padding remains")
	c.whole()
}

func BenchmarkCompaction(b *testing.B) {
	for _, keep := range []string{"stream", "dead"} {
		for _, size := range []int{100, 256} {
			b.Run(fmt.Sprintf("%s/%dB", keep, size), func(b *testing.B) {
				for b.Loop() {
					b.ReportMetric(keptShare(b, dbtest.New(b), keep, 1000, size), "%disk")
				}
			})
		}
	}
}

// Compaction preserves per-key stream versions, including those of keys whose messages were trimmed, and of messages
// published before versioning was enabled.
func TestCompactionKeepsVersions(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'); select leat.publish_batch('s', '{1,2,3}'::bytea[], '{a,b,b}')`)
	c.exec(`select leat_core.alter_channel('s', '{"versioned": true}', 'test')`)
	c.exec(`insert into leat.spent_versions select 7, 7, id, leat_core.key_pseudonym(id, 'erased') from leat.channels where name = 's';
		select leat_core.record_spent(array(select s from leat.spent_versions s), 'test')`)
	c.compact()
	c.exec(`select leat_core.alter_channel('s', '{"retention_messages": 1}', 'test'), leat_core.trim_streams(10)`)
	c.compact()
	c.whole()
	c.exec(`select leat.publish_batch('s', '{4,5,6}'::bytea[], '{a,b,erased}')`)
	for key, version := range map[string]int64{"a": 2, "b": 3, "erased": 8} {
		require.Equal(t, version, c.number(`select max(version) from leat.stream_keys where routing_key = $1`, key))
	}
}
