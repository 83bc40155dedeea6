package projections_test

import (
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/projections"
)

func TestSample(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	exec(t, pool, `
		select leat_core.declare_channel('s', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test');
		select leat.publish_batch(q, '{1,2,3,4,5}'::text[], '{a,b,c,d,e}') from unnest('{s,f}'::text[]) q;
		create table public.before as select * from leat.queue_runs;
		select leat.ack(q, array(select receipt from leat.poll(q, 1))) from unnest('{s,f}'::text[]) q;
		select leat.nack(q, array(select receipt from leat.poll(q, 1)), 'deadLetter') from unnest('{s,f}'::text[]) q;
		select leat.poll(q, 1, '1 hour') from unnest('{s,f}'::text[]) q`)
	sample, err := projections.New(pool, slog.New(slog.DiscardHandler)).Sample(t.Context())
	require.NoError(t, err)
	require.Equal(t, projections.Sample{Messages: 10}, sample)

	conn, err := pool.Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	agrees := func(change, comparison string) (same bool) {
		_, err := conn.Exec(t.Context(), "begin; "+change)
		require.NoError(t, err, change)
		require.NoError(t, conn.QueryRow(t.Context(), `select bool_and(agrees) from `+comparison).Scan(&same), change)
		_, err = conn.Exec(t.Context(), "rollback")
		require.NoError(t, err)
		return same
	}
	for _, damage := range []string{
		`delete from leat.queue_runs where state = 0 and fifo`,
		`delete from leat.queue_runs where state = 0 and not fifo`,
		`delete from leat.queue_runs where state = 2`,
		`delete from leat.queue_runs where state = 3`,
		`delete from leat.lanes where routing_key = 'e'`,
		`insert into leat.queue_runs select * from public.before where routing_key = 'a'`, // corruption: an acked message is back in the queue
		`insert into leat.queue_runs select * from public.before where routing_key = 'e'`, // corruption: a waiting message is in the queue twice
		`update leat.queue_runs set deliveries = 3 where state = 2`,
		`update leat.queue_runs set state = 0 where state = 3`,
		`update leat.queue_runs set due_at = now() + interval '1 day' where state = 2`,
		`update leat.queue_runs set rank = 8 where not fifo`,
	} {
		require.False(t, agrees(damage, `leat_core.sample_views()`), damage)
	}

	// The sample reports no false difference for events that come long after their messages, or for a run that
	// begins far before the sampled IDs, with other runs in between.
	require.True(t, agrees(`
		select setval('leat.position_seq', nextval('leat.position_seq') + 20000);
		select leat.ack('s', array(select receipt from leat.poll('s', 2)))`,
		`leat_core.compare_window((select id from leat.channels where name = 's'), false, 1, 500, null)`))
	require.True(t, agrees(`
		select leat.publish('s', 'x') from generate_series(1, 5);
		select setval('leat.position_seq', 30000), leat.publish('s', 'x');
		delete from leat.queue_runs where first_id > 30000;
		update leat.queue_runs set ids = ids || 30001::bigint, keys = keys || ''::text where state = 0 and keys is not null`,
		`leat_core.compare_window((select id from leat.channels where name = 's'), false, 30000, 30500, null)`))
}

// Sampling reads no more data when the backlog is ten times as large.
func TestSampleIsBounded_Cost(t *testing.T) {
	// Random windows can coincide, which makes a sample up to three times cheaper. With this seed, they do not.
	const seed, sample = `select setseed(0)`, `select count(*) from leat_core.sample_views(20)`
	pool := dbtest.NewYoung(t)
	exec(t, pool, `select leat_core.declare_channel('s', 'queue', 'standard', '{}', 'test')`)
	measure := func(messages int) dbtest.Cost {
		exec(t, pool, `select leat.publish_batch('s', array_fill(repeat('x', 200), '{10}')) from generate_series(1, $1::integer / 10)`, messages)
		var compared int
		var batch pgx.Batch
		batch.Queue(seed)
		batch.Queue(sample).QueryRow(func(row pgx.Row) error { return row.Scan(&compared) })
		require.NoError(t, pool.SendBatch(t.Context(), &batch).Close())
		require.Equal(t, 3*20, compared, "messages in three windows")
		return dbtest.Measure(t, pool, seed, sample)
	}
	dbtest.RequireFlat(t, "sample", measure(1000), measure(9000))
}
