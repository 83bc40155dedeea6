package queries_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// A partition that a user has deleted is a gap in the log. A query returns an error if it
// needs the deleted events. All other queries work.
func TestGapInLog_Long(t *testing.T) {
	t.Parallel()
	for _, by := range []string{`drop table leat.events_1025`, `alter table leat.events detach partition leat.events_1025`} {
		t.Run(by, func(t *testing.T) {
			t.Parallel()
			pool := dbtest.New(t)
			do := func(sql string, args ...any) {
				t.Helper()
				_, err := pool.Exec(t.Context(), sql, args...)
				require.NoError(t, err)
			}
			dbtest.Partitions(t, pool, 1024)
			do(`select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('r', 'queue', 'standard', '{}', 'test')`)
			done := number(t, pool, `select leat.publish('q', 'done')`)
			do(`select leat.ack('q', array(select receipt from leat.poll('q')))`)
			redriven := number(t, pool, `select leat.publish('q', 'redriven')`)
			do(`select leat.nack('q', array(select receipt from leat.poll('q')), 'deadLetter')`)
			do(`select leat_core.settle_dead_ids(c.id, 'message.redriven', array[$1::bigint], null, 'test', 'r') from leat.channels c where c.name = 'q'`, redriven)
			waits := number(t, pool, `select leat.publish('q', 'waits')`)
			before := number(t, pool, `select last_value from leat.position_seq`)
			fill := func() {
				t.Helper()
				do(`insert into leat.events (kind, channel_id, actor, routing_key, payload) select 'message.published', 1000, 'test', '', 'x'
					from generate_series(1, 1024 - (select last_value % 1024 from leat.position_seq))`)
				do(`select leat_core.make_partitions(1024), leat_core.close_partitions()`)
			}
			fill()
			lost := number(t, pool, `select leat.publish('q', 'lost')`)
			fill()
			behind := number(t, pool, `select leat.publish('q', 'behind')`)
			do(by)

			q := queries.New(pool)
			gone := func(err error) {
				t.Helper()
				var e *domain.Error
				require.ErrorAs(t, err, &e)
				require.Equal(t, domain.EventsGone, e.Code)
				require.EqualValues(t, 2049, e.First)
				require.ErrorContains(t, err, "1025 to 2048")
			}
			events := func(f queries.EventsFilter) error {
				for f.Limit = queries.MaxLimit; ; {
					_, next, err := q.Events(t.Context(), f)
					if f.Cursor = next; err != nil || next == "" {
						return err
					}
				}
			}
			for _, backwards := range []bool{false, true} {
				page, next, err := q.Events(t.Context(), queries.EventsFilter{Backwards: backwards})
				require.NoError(t, err, "the first page does not reach the gap")
				require.NotEmpty(t, page)
				require.NotEmpty(t, next)
			}
			gone(events(queries.EventsFilter{}))
			gone(events(queries.EventsFilter{Backwards: true}))
			gone(events(queries.EventsFilter{From: 1030, To: 1040}))
			gone(events(queries.EventsFilter{MessageID: domain.MessageID(lost)}))
			require.NoError(t, events(queries.EventsFilter{To: 1024}))
			require.NoError(t, events(queries.EventsFilter{From: 2049}))
			history := func(id int64) error {
				_, _, err := q.History(t.Context(), domain.MessageID(id), queries.HistoryFilter{})
				return err
			}
			gone(history(lost))
			gone(history(waits))
			require.NoError(t, history(done), "nothing comes behind an ack")
			require.NoError(t, history(redriven))
			require.NoError(t, history(behind))

			asOf := func(p int64, queue string) error {
				m, err := q.MomentAt(t.Context(), domain.Position(p))
				if err == nil {
					_, err = q.ChannelAsOf(t.Context(), queue, m)
				}
				return err
			}
			require.NoError(t, asOf(before, "q"))
			gone(asOf(1500, "q"))
			require.ErrorIs(t, asOf(behind, "q"), &domain.Error{Code: domain.EventsGone})

			// Verification reports the part that it cannot compare, and the broker
			// continues.
			require.EqualValues(t, 1, number(t, pool, `select count(*) from leat_core.verify_views() where log ->> 'goneFrom' = '1025' and log ->> 'goneTo' = '2048'`))
			require.EqualValues(t, 2, number(t, pool, `select count(*) from leat.poll('q', 10) p where p.payload in ('waits', 'behind')`))
			_, err := pool.Exec(t.Context(), `select leat_core.plan_republish('q', 'r', null, null, null, null, null, null, null, 0, 'test')`)
			require.ErrorIs(t, eventstore.FromPg(err), &domain.Error{Code: domain.EventsGone})
			do(`select leat_core.plan_republish('q', 'r', 2049, null, null, null, null, null, null, 0, 'test')`)
		})
	}
}

// If a user deletes the partition that is written to, publishes fail until partition maintenance has created another
// partition. The deleted part stays a gap.
func TestGapWhereItIsWritten(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	store := eventstore.New(pool)
	dbtest.Partitions(t, pool, 1024)
	do := func(sql string) error {
		_, err := pool.Exec(t.Context(), sql)
		return eventstore.FromPg(err)
	}
	require.NoError(t, do(`select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`))
	require.NoError(t, do(`select leat.publish('q', 'lost')`))
	require.NoError(t, do(`drop table leat.events_1`))
	refused := do(`select leat.publish('q', 'next')`)
	require.ErrorIs(t, refused, &domain.Error{Code: domain.Busy})
	require.ErrorContains(t, refused, "no partition")

	require.NoError(t, store.MakePartitions(t.Context()))
	require.NoError(t, do(`select leat.publish('q', 'next')`))
	next := number(t, pool, `select max(position) from leat.events`)
	require.Equal(t, next-1, number(t, pool, `select sum(high) from leat.log_gaps where low = 1`))
}

// If the messages of a stream are lost, the stream begins after them for all readers.
func TestGapInStream(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	do := func(sql string) {
		t.Helper()
		_, err := pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	dbtest.Partitions(t, pool, 1024)
	do(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'), leat_core.declare_channel('other', 'stream', 'stream', '{}', 'test')`)
	for _, text := range []string{"a", "lost", "behind"} {
		do(`select leat.publish('s', '` + text + `')`)
		if text == "a" {
			do(`select leat.publish('other', 'whole')`)
		}
		do(`insert into leat.events (kind, channel_id, actor, routing_key, payload) select 'message.published', 1000, 'test', '', 'x'
			from generate_series(1, 1024 - (select last_value % 1024 from leat.position_seq))`)
		do(`select leat_core.make_partitions(1024), leat_core.close_partitions()`)
	}
	do(`drop table leat.events_1025`)
	store := eventstore.New(pool)
	for range 2 {
		require.NoError(t, store.TrimGaps(t.Context()))
	}
	q := queries.New(pool)
	for offset := range domain.Offset(2) {
		_, err := q.StreamMessages(t.Context(), "s", queries.StreamFilter{Start: domain.Start{Kind: domain.StartOffset, Offset: offset}})
		var gone *domain.Error
		require.ErrorAs(t, err, &gone)
		require.Equal(t, domain.OffsetGone, gone.Code)
		require.EqualValues(t, 2, gone.Resume.Offset)
	}
	page, err := q.StreamMessages(t.Context(), "s", queries.StreamFilter{Start: domain.Start{Kind: domain.StartEarliest}})
	require.NoError(t, err)
	require.Len(t, page.Messages, 1)
	page, err = q.StreamMessages(t.Context(), "other", queries.StreamFilter{Start: domain.Start{Kind: domain.StartEarliest}})
	require.NoError(t, err)
	require.Len(t, page.Messages, 1)
	require.Zero(t, number(t, pool, `select count(*) from leat_core.verify_streams()`))
	require.EqualValues(t, 1, number(t, pool, `select count(*) from leat.events where kind = 'stream.trimmed'`))
}

func number(t testing.TB, pool *pgxpool.Pool, sql string) (n int64) {
	t.Helper()
	require.NoError(t, pool.QueryRow(t.Context(), sql).Scan(&n), sql)
	return n
}
