package projections_test

import (
	"context"
	"log/slog"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/projections"
)

// snapshotErrorsSQL lists the messages at the position $1 on which the snapshots and a full replay disagree.
const snapshotErrorsSQL = `
	with fast as (
		select id, channel_id, state, rank, routing_key, deliveries, delivery, due_at, expires_at, owner, cause, died_at, origin, headers
		from leat_core.messages_at($1, null, leat_core.channels_at($1))
		where not gone and not leat_core.forgotten(0) @> id
	), whole as (
		select id, channel_id, state, rank, routing_key, deliveries, delivery, due_at, expires_at, owner, cause, died_at, origin, headers
		from leat_core.fold(false, false, $1, leat_core.living_channels($1, null))
	)
	select format('%s, not %s', f, w) from fast f full join whole w using (id) where f is distinct from w`

func texts(t *testing.T, pool *pgxpool.Pool, sql string, args ...any) []string {
	t.Helper()
	rows, err := pool.Query(context.Background(), sql, args...)
	require.NoError(t, err)
	list, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	return list
}

// snapshotAt takes a snapshot at the position that a query returns.
func snapshotAt(t *testing.T, pool *pgxpool.Pool, sql string) string {
	t.Helper()
	return texts(t, pool, `select leat_core.take_snapshot((`+sql+`))::text`)[0]
}

const lastPosition = `select last_value from leat.position_seq`

func TestSnapshotsAreVerifiedAndRepaired(t *testing.T) {
	t.Parallel()
	ctx, pool := t.Context(), dbtest.NewYoung(t)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{"dead_letter_expired": true}', 'test'),
			leat_core.declare_channel('copies', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test');
		select leat.declare_link('q', 'copies'), leat.open_circuit('f', 'other');
		select leat.publish_batch('q', '{1,2,3}'::text[], '{a,b,c}')`)
	first := snapshotAt(t, pool, lastPosition)
	exec(t, pool, `select leat.ack('q', array(select receipt from leat.poll('q', 1)))`)
	exec(t, pool, `select leat.publish('q', '4', 'd')`)
	exec(t, pool, `select leat_core.fence();
		select leat_core.expire_runs(c, clock_timestamp(), array(select ctid from leat.queue_runs r where r.channel_id = c.id))
		from leat.channels c where c.name = 'q'`)
	// This snapshot lies between the two events that turn an expired message into a dead letter.
	second := snapshotAt(t, pool, `select position from leat.events where kind = 'message.expired'`)
	third := snapshotAt(t, pool, lastPosition)
	exec(t, pool, `select leat_core.checkpoint(0)`)
	require.Equal(t, []string{"3"}, texts(t, pool, `select sum(cardinality(skips))::text from leat.snapshot_chunks where state = 3`))
	for _, position := range []string{second, third} {
		require.Empty(t, texts(t, pool, snapshotErrorsSQL, position))
	}
	require.Empty(t, differences(t, views, false))

	forgeries := map[string]string{
		`update leat.snapshot_chunks set state = 0 where state = 3`:                                         third,
		`update leat.snapshot_chunks set last_id = first_id where since = ` + first:                         first,
		`update leat.snapshot_chunks set until = ` + third + ` where origins is not null`:                   third,
		`update leat.snapshot_chunks set until = 9223372036854775807 where until = ` + second:               second,
		`insert into leat.snapshot_chunks values (` + second + `, 9223372036854775807, 1, 1, 1, 0, '{0}')`:  second,
		`delete from leat.snapshots where position = ` + third:                                              third,
		`update leat.snapshots set channels = channels[1:1], earliest = now() where position = ` + second:   second,
		`update leat.snapshots set circuit_events = null, circuit_times = null where position >= ` + second: second,
	}
	for forgery, position := range forgeries {
		tx, err := pool.Begin(ctx)
		require.NoError(t, err)
		_, err = tx.Exec(ctx, forgery)
		require.NoError(t, err)
		var named string
		require.NoError(t, tx.QueryRow(ctx, `select snapshot::text from leat_core.verify_snapshots()`).Scan(&named), forgery)
		require.Equal(t, position, named, forgery)
		require.NoError(t, tx.Rollback(ctx))
	}

	exec(t, pool, `delete from leat.snapshot_chunks where since = `+second)
	exec(t, pool, `select leat_core.purge_queue(id, 'test') from leat.channels`) // with empty queues, a replay cannot reveal a corrupt checkpoint
	exec(t, pool, `update leat.checkpoint_runs set deliveries = 7`)
	require.Contains(t, string(differences(t, views, false)[0].Log), `"snapshot": `+second)
	exec(t, pool, `select leat_core.drop_snapshots($1)`, second)
	require.Contains(t, string(differences(t, views, false)[0].View), `"table": "checkpoints"`)
	exec(t, pool, `update leat.snapshot_chunks set state = 3`)
	_, err := views.Rebuild(ctx, 0)
	require.NoError(t, err)
	require.Empty(t, differences(t, views, false))
	require.Empty(t, texts(t, pool, snapshotErrorsSQL, third))
}

// Retention keeps the snapshots for the retained part of the log. Those snapshots still list messages whose events were
// dropped.
func TestSnapshotsFollowRetention_Long(t *testing.T) {
	t.Parallel()
	const size = 1024
	ctx, pool := t.Context(), dbtest.NewYoung(t)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	dbtest.Partitions(t, pool, size)
	rollOver := func() {
		exec(t, pool, `select setval('leat.position_seq', (last_value / $1 + 1) * $1) from leat.position_seq`, size)
		exec(t, pool, `select leat_core.make_partitions($1), leat_core.close_partitions()`, size)
	}
	ack := `select leat.ack('q', array(select receipt from leat.poll('q', 1)))`
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test');
		select leat.open_circuit('f', 'closed later'), leat.open_circuit('f', 'open');
		select leat.publish('q', '1')`)
	rollOver()
	exec(t, pool, ack+`; select leat.publish_batch('q', '{2,3}'::text[])`)
	rollOver()
	exec(t, pool, ack+`; select leat.close_circuit('f', 'closed later')`)
	require.NoError(t, views.Snapshot(ctx, 0))
	last := snapshotAt(t, pool, lastPosition)
	// Backfilling snapshots would keep retention from locking the log, so it has to wait while retention replaces
	// partitions.
	exec(t, pool, `create function public.need_pause() returns trigger language plpgsql as $$
		begin
			if not exists (select from pg_locks where pid = pg_backend_pid() and locktype = 'advisory' and classid = leat_core.lock_class('snapshots')) then
				raise exception 'snapshots are not paused';
			end if;
			return null;
		end $$;
		create trigger need_pause after insert on leat.log_begin execute function public.need_pause()`)
	to, err := (&eventstore.Retention{Store: eventstore.New(pool), Age: 1}).Drop(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 2*size, to)

	first := strconv.Itoa(2 * size)
	require.Equal(t, []string{first, last}, texts(t, pool, `select position::text from leat.snapshots order by 1`))
	require.Equal(t, []string{first}, texts(t, pool, `select since::text from leat.snapshot_chunks`))
	require.Equal(t, []string{"true", "false"}, texts(t, pool, `select gone::text from leat_core.messages_at($1, null, leat_core.channels_at($1)) order by id`, to))
	require.Equal(t, []string{"open"}, texts(t, pool, `select routing_key from leat_core.fold_circuits($1, null, leat_core.lists_before($1))`, last))
	require.Empty(t, differences(t, views, false))

	// Forge a snapshot that holds a message unknown to the log. Rebuild recomputes the snapshots from the retained
	// events, as it does for a log from an earlier release. The queue's past is then known only from the moment at
	// which retention dropped the older events.
	exec(t, pool, `insert into leat.snapshot_chunks select 5, 9223372036854775807, 5, 5, id, 0, '{0}' from leat.channels where name = 'q'`)
	require.Contains(t, string(differences(t, views, false)[0].View), `"snapshot": `+first)
	_, err = views.Rebuild(ctx, 0)
	require.NoError(t, err)
	require.Empty(t, differences(t, views, false))
	require.Equal(t, []string{"unknown", first}, texts(t, pool, `
		select coalesce(leat_core.replay_base(p, leat_core.channels_at(p))::text, 'unknown') from leat.log_begin b, unnest(array[$1, b.event]) p`, to))
}

// Snapshots and past pages skip the messages that arrive and are acked within a span, whereas verification replays them
// all. They agree wherever a span begins, even between the ids of copies and their event.
func TestSnapshotsSkipOnlyAckedArrivals_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('copies', 'queue', 'standard', '{}', 'test');
		select leat.declare_link('q', 'copies');
		select leat.publish_batch('q', '{1,2,3}'::text[], '{a,b,c}');
		select leat.ack('q', array(select receipt from leat.poll('q', 2)));
		select leat.publish_batch('q', '{4,5,6}'::text[], '{a,b,c}');
		select leat.ack('copies', array(select receipt from leat.poll('copies', 4)));
		select leat.ack('q', array(select receipt from leat.poll('q', 3) offset 1));
		select leat.nack('q', array(select receipt from leat.poll('q', 1)), 'deadLetter');
		select leat_core.purge_queue(id, 'test') from leat.channels where name = 'copies';
		select leat.publish('q', '7');
		select leat.ack(c.name, array(select receipt from leat.poll(c.name, 1))) from leat.channels c`)
	last := texts(t, pool, `select last_value::text from leat.position_seq`)[0]
	require.Equal(t, []string{"4"}, texts(t, pool, `
		select cardinality(leat_core.unacked_arrivals(0, $1, leat_core.channels_at($1)))::text`, last), "one in flight, one dead, and two purged")
	for _, position := range texts(t, pool, `select generate_series(1, $1::bigint - 1)::text`, last) {
		exec(t, pool, `select leat_core.drop_snapshots(0)`)
		snapshotAt(t, pool, position)
		require.Empty(t, texts(t, pool, `
			select after::text from generate_series(0, $1::bigint, 3) after, leat_core.channels_at($1) queues
			where array(select (m.id, m.state, m.deliveries) from leat_core.messages_at($1, null, queues, int8range(after + 1, null)) m order by 1)
			   <> array(select (f.id, f.state, f.deliveries) from leat_core.fold(true, false, $1, queues) f where f.id > after order by 1)`, last),
			"pages of a past queue, from a snapshot at %s", position)
		snapshotAt(t, pool, last)
		require.Empty(t, texts(t, pool, `select d::text from leat_core.verify_snapshots() d`), "spans that meet at %s", position)
	}
	require.Empty(t, texts(t, pool, snapshotErrorsSQL, last))
}
