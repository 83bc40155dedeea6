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
		h, _, err := queries.New(m.pool).History(context.Background(), eventstore.MessageID(id), queries.HistoryFilter{})
		require.NoError(t, err)
		histories = append(histories, slices.DeleteFunc(h.Events, func(e queries.Event) bool { return e.Kind == eventstore.CircuitOpened })...)
	}
	return m.texts(t, contentsSQL), histories
}

func requireIntactChain(t *rapid.T, pool *pgxpool.Pool) {
	store := eventstore.New(pool)
	start, err := store.ChainStart(context.Background())
	require.NoError(t, err)
	for page := (eventstore.ChainPage{End: start, More: true}); page.More; {
		page, err = store.VerifyChain(context.Background(), page.End, nil)
		require.NoError(t, err)
		require.Empty(t, page.Faults)
	}
}

// The model holds in a sealed log that is compacted every few commands.
func TestCompactionModel(t *testing.T) {
	t.Parallel()
	checkModel(t, true, []string{
		"publish", "drop", "poll", "ack", "publish", "poll", "deadLetter", "drop", "redrive", "trim", "erase", "republish", "recover",
		"retry", "expire", "purge", "alter", "cancel", "rebuild", "checkpoint", "open", "close and recover", "point", "delete", "delete stream",
	})
}
