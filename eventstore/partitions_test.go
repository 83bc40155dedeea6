package eventstore_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// New partitions do not wait for readers and open appends. An append that was open
// meanwhile reaches the right partition.
func TestPartitionsWaitForNobody(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.New(t)
	dbtest.Partitions(t, pool, 16)
	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, `select count(*) from leat.events`)
	require.NoError(t, err)
	const appendSQL = `select leat_core.append('channel.altered', 1, 'test')`
	_, err = open.Exec(ctx, appendSQL)
	require.NoError(t, err)

	for range 100 {
		_, err := pool.Exec(ctx, appendSQL)
		require.NoError(t, err)
		_, err = pool.Exec(ctx, `select leat_core.make_partitions(16)`)
		require.NoError(t, err)
	}
	_, err = open.Exec(ctx, appendSQL)
	require.NoError(t, err)
	require.NoError(t, open.Commit(ctx))
	var events int
	require.NoError(t, pool.QueryRow(ctx, `select count(*) from leat.events`).Scan(&events))
	require.Equal(t, 102, events)
}

// If several sessions make partitions at the same time, one session does it, and the others
// do not wait.
func TestPartitionsAreMadeOnce(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.New(t)
	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	var made int
	require.NoError(t, open.QueryRow(ctx, `select leat.make_partitions()`).Scan(&made))
	require.Equal(t, 2, made)
	require.NoError(t, eventstore.New(pool).MakePartitions(ctx))
	require.NoError(t, open.Commit(ctx))
	require.NoError(t, pool.QueryRow(ctx, `select leat.make_partitions()`).Scan(&made))
	require.Zero(t, made)
}

// Partitions grow until one holds a week of 1,000 messages a second, each delivered and acked singly. So even over ten
// years, the log needs only the smaller early partitions plus one a week.
func TestPartitionsGrowWithTheLog(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.New(t)
	_, err := pool.Exec(ctx, `select leat_core.make_partitions(ahead => 16)`)
	require.NoError(t, err)
	var sizes []int64
	require.NoError(t, pool.QueryRow(ctx, `select leat_core.make_partitions(ahead => 9)`).Scan(nil))
	require.NoError(t, pool.QueryRow(ctx, `select array_agg(high - low order by low) from leat.partitions`).Scan(&sizes))
	require.Equal(t, []int64{1 << 23, 1 << 24}, sizes[15:])

	var largest int64
	_, err = pool.Exec(ctx, `insert into leat.closed_partitions (low, high, partition, bytes) select n, n + 1, 0, 0 from generate_series(1, 111) n`)
	require.NoError(t, err)
	require.NoError(t, pool.QueryRow(ctx, `select leat_core.partition_size()`).Scan(&largest))
	require.Greater(t, largest, int64(3*1000*7*24*3600), "after 128 partitions")
}

// Ending a large partition early skips its unused positions in several steps, each of which needs a moment without open
// appends.
func TestLargePartitionEnds(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.New(t)
	const appendSQL = `select leat_core.append('channel.altered', 1, 'test')`
	_, err := pool.Exec(ctx, `select leat_core.make_partitions(1 << 30, 2), setval('leat.position_seq', 1 << 23); `+appendSQL)
	require.NoError(t, err)
	end := func() (ended bool, last int64) {
		require.NoError(t, pool.QueryRow(ctx, `select leat_core.end_partition('0')`).Scan(&ended))
		require.NoError(t, pool.QueryRow(ctx, `select leat_core.settled_position()`).Scan(&last))
		return ended, last
	}
	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, appendSQL)
	require.NoError(t, err)
	ended, last := end()
	require.False(t, ended)
	require.EqualValues(t, 1<<23+1, last)
	require.NoError(t, open.Commit(ctx))

	ended, last = end()
	require.False(t, ended)
	require.EqualValues(t, 1<<23+2+1<<29, last)
	ended, last = end()
	require.True(t, ended)
	require.EqualValues(t, 1<<23+1<<30, last)
}

// Without an open append, the end of a partition takes one step, and leaves the file that readers of the sequence have open.
func TestPartitionEndsInOneStep(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	c.exec(`select leat_core.make_partitions(), leat_core.append('channel.altered', 1, 'test')`)
	const fileSQL = `select pg_relation_filepath('leat.position_seq')`
	var before, after string
	require.NoError(t, c.pool.QueryRow(t.Context(), fileSQL).Scan(&before))
	var plan []struct {
		Plan struct {
			Records int `json:"WAL Records"`
		}
	}
	require.NoError(t, c.pool.QueryRow(t.Context(), `explain (analyze, wal, format json) select leat_core.end_partition('0')`).Scan(&plan))
	require.Less(t, plan[0].Plan.Records, 1000, "nextval writes one for every 33 positions")
	var last int64
	require.NoError(t, c.pool.QueryRow(t.Context(), fileSQL+`, leat_core.settled_position()`).Scan(&after, &last))
	require.EqualValues(t, 1<<23, last)
	require.Equal(t, before, after)
}

// Retention works through a long log in steps, and what it keeps stays readable.
func TestRetentionOfAnAgedLog_Long(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.New(t)
	partitions := dbtest.Rounds(18, 100)
	dbtest.Age(t, pool, partitions)
	store := eventstore.New(pool)
	require.NoError(t, store.SealAll(ctx, 0))
	dropped, err := (&eventstore.Retention{Store: store, Age: time.Nanosecond}).Drop(ctx)
	require.NoError(t, err)
	require.EqualValues(t, partitions*dbtest.AgedPartition, dropped)
	for range 2 { // check twice: before and after maintenance marks the compacted partitions as closed
		var steps, messages, differences int
		require.NoError(t, pool.QueryRow(ctx, `select (select count(*) from leat.events where kind = 'log.dropped'),
			(select count(*) from leat_core.stream_contents((leat_core.live_channel('aged-copies')).id, 0, 1000)),
			(select count(*) from leat_core.verify_views())`).Scan(&steps, &messages, &differences))
		require.Equal(t, []int{(partitions + 15) / 16, 2 * partitions, 0}, []int{steps, messages, differences})
		require.NoError(t, store.Maintain(ctx))
	}
}
