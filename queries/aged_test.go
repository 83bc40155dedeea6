package queries_test

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// Queries return the same results whether or not the partitions are closed.
func TestClosedPartitionsChangeNoAnswer_Long(t *testing.T) {
	t.Parallel()
	ctx, pool := t.Context(), dbtest.New(t)
	do := func(sql string) {
		_, err := pool.Exec(ctx, sql)
		require.NoError(t, err)
	}
	dbtest.Age(t, pool, 2)
	do(`select leat.release('aged-waiting', array(select receipt from leat.poll('aged-waiting', 1)))`)
	dbtest.Age(t, pool, 4)
	do(`select leat.ack('aged-waiting', array(select receipt from leat.poll('aged-waiting', 3)))`)
	do(`select leat.nack('aged-fifo', array(select receipt from leat.poll('aged-fifo', 1)), 'deadLetter')`)
	dbtest.Age(t, pool, 11)
	do(`select leat.ack('aged-waiting', array(select receipt from leat.poll('aged-waiting', 1)))`)
	rows, _ := pool.Query(ctx, `select unnest(coalesce(message_ids, array[position])) from leat.events
		where kind in ('message.published', 'message.copied') and position < 2 * 8388608 order by 1`)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[domain.MessageID])
	require.NoError(t, err)
	require.Len(t, ids, 20)

	responses := func() (all []any) {
		q := queries.New(pool)
		add := func(response any, err error) {
			require.NoError(t, err)
			all = append(all, response)
		}
		for _, id := range ids {
			history, _, err := q.History(ctx, id, queries.HistoryFilter{})
			add(history, err)
			add(q.Lineage(ctx, id, queries.LineageFilter{}))
			add(q.Message(ctx, id))
			flow, err := q.Flow(ctx, id, queries.FlowFilter{})
			add(flow.Messages, err)
		}
		middle, err := q.Message(ctx, ids[15])
		require.NoError(t, err)
		for _, f := range []queries.EventsFilter{
			{}, {Backwards: true}, {Since: middle.PublishedAt}, {Channel: "aged-done", Kinds: []domain.Kind{eventstore.MessageAcked}},
		} {
			f.Limit = queries.MaxLimit
			events, _, err := q.Events(ctx, f)
			require.NotEmpty(t, events)
			add(events, err)
		}
		found, err := q.Find(ctx, queries.FindFilter{RoutingKey: new("b")}, nil)
		require.Len(t, found.Messages, 5*11)
		add(found.Messages, err)
		add(q.Key(ctx, "aged-stream", "a", queries.KeyFilter{Backwards: true}))
		return all
	}
	closed := responses()
	do(`delete from leat.closed_partitions`)
	pool.Reset()
	require.Equal(t, responses(), closed)
}
