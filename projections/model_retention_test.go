package projections_test

import (
	"context"
	"maps"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// contentsSQL lists the messages of queues and streams with their origins' events.
const contentsSQL = `
	select format('%s %s', m.what, (select e from leat.events e where e.position = m.origin))
	from (
		select row(q.channel, q.message_id, q.attempts, q.state = 'dead', q.reason)::text, q.origin_message_id from leat.queue_messages q
		union all
		select m::text, m.origin_id from leat.streams s, leat_core.stream_messages(s.channel_id, s.first_offset, 1000000) m
	) m (what, origin)
	order by 1`

// needed returns what retention must not change: all contents, and the histories of the oldest messages.
func (m *model) needed(t *rapid.T) (contents []string, histories []queries.Event) {
	for _, id := range slices.Sorted(maps.Keys(m.messages))[:min(4, len(m.messages))] {
		h, _, err := queries.New(m.pool).History(context.Background(), domain.MessageID(id), queries.HistoryFilter{})
		require.NoError(t, err)
		histories = append(histories, slices.DeleteFunc(h.Events, func(e queries.Event) bool { return e.Kind == eventstore.CircuitOpened })...)
	}
	return m.texts(t, contentsSQL), histories
}

func requireIntactChain(t *rapid.T, pool *pgxpool.Pool) {
	store := eventstore.New(pool)
	start, err := store.ChainStart(context.Background())
	require.NoError(t, err)
	for page := (domain.ChainPage{End: start, More: true}); page.More; {
		page, err = store.VerifyChain(context.Background(), page.End, nil)
		require.NoError(t, err)
		require.Empty(t, page.Faults)
	}
}

// The model holds in a sealed log that is compacted every few commands.
func TestCompactionModel_Long(t *testing.T) {
	t.Parallel()
	checkModel(t, true, []string{
		"publish", "drop", "poll", "ack", "publish", "poll", "deadLetter", "drop", "redrive", "trim", "erase", "republish", "recover",
		"retry", "expire", "purge", "alter", "cancel", "rebuild", "checkpoint", "open", "close and recover", "point", "delete", "delete stream",
		"publish twice",
	})
}

// heldSQL has the number of messages that wait or are in flight, for each queue.
const heldSQL = `
select c.id, (select coalesce(sum(cardinality(r.ids)), 0) from leat.queue_runs r where r.channel_id = c.id and r.state < 3) as held
from leat.channels c
where c.kind = 'queue' and c.deleted_at is null`

// beginStep randomly raises the queues' floors. It returns a function to call after the test step, which checks that no
// message lies below a floor, and that the step's events account for the change in each queue's length.
func (m *model) beginStep(t *rapid.T) (check func()) {
	if rapid.Bool().Draw(t, "raise floors") {
		m.exec(t, `select leat_core.raise_floor(c) from leat.channels c where c.kind = 'queue' and c.deleted_at is null`)
	}
	var since int64
	var queues, held []int64
	require.NoError(t, m.pool.QueryRow(context.Background(),
		`select leat_core.settled_position(), array_agg(h.id), array_agg(h.held) from (`+heldSQL+`) h`).Scan(&since, &queues, &held))
	return func() {
		require.Empty(t, m.found(t, `
			select r.first_id from leat.queue_runs r, leat_core.floor_of(r.channel_id) f
			where r.state = 0 and not r.fifo and r.first_id < f.ids[r.rank + 1] or r.state = 2 and r.delivery < f.delivery
			union all
			select l.head_id from leat.lanes l, leat_core.floor_of(l.channel_id) f where l.state = 0 and l.head_id < f.ids[1]`), "below a floor")
		require.Empty(t, m.found(t, `
			select h.id from (`+heldSQL+`) h
			join unnest($2::bigint[], $3::bigint[]) b (id, held) using (id)
			where h.held <> b.held + (leat_core.held_change(h.id, $1, $1)).total`, since, queues, held), "queues with a wrong tally")
	}
}
