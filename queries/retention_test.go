package queries_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// withSmallPartitions returns a test fixture with small partitions and a queue q.
func withSmallPartitions(t *testing.T) bench {
	t.Helper()
	b := setupOn(t, dbtest.New(t))
	dbtest.Partitions(t, b.pool, 1024)
	b.exec(`select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	return b
}

// dropPartition ends the current partition, and lets retention drop it. It returns the partition's last position.
func (b bench) dropPartition() domain.Position {
	b.t.Helper()
	b.exec(`select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions where high > leat_core.settled_position()`)
	b.exec(`select leat_core.append('access.denied', null, 'test')`)
	store := eventstore.New(b.pool)
	require.NoError(b.t, store.SealAll(b.t.Context(), 0))
	to, err := (&eventstore.Retention{Store: store, Age: time.Nanosecond}).Drop(b.t.Context())
	require.NoError(b.t, err)
	require.NotZero(b.t, to)
	return to
}

// A query about events that retention has deleted returns an error, which says where the log begins.
func TestEventsAfterRetention(t *testing.T) {
	t.Parallel()
	b := withSmallPartitions(t)
	acked := domain.MessageID(number(t, b.pool, `select leat.publish('q', 'x')`))
	b.exec(`select leat.ack('q', array(select receipt from leat.poll('q')))`)
	_, cursor, err := b.Events(t.Context(), queries.EventsFilter{Limit: 1})
	require.NoError(t, err)
	to := b.dropPartition()

	for name, f := range map[string]queries.EventsFilter{
		"from": {From: to}, "to": {To: to}, "cursor": {Cursor: cursor}, "message": {MessageID: acked},
	} {
		_, _, err := b.Events(t.Context(), f)
		var gone *domain.Error
		require.ErrorAs(t, err, &gone, name)
		require.Equal(t, domain.EventsGone, gone.Code, name)
		require.Equal(t, to+1, gone.First, name)
	}
	_, _, err = b.History(t.Context(), acked, queries.HistoryFilter{})
	require.ErrorIs(t, err, &domain.Error{Code: domain.EventsGone})
	events, _, err := b.Events(t.Context(), queries.EventsFilter{Kinds: []domain.Kind{eventstore.LogDropped}})
	require.NoError(t, err)
	require.Len(t, events, 1)
	all, _, err := b.Events(t.Context(), queries.EventsFilter{Limit: 1})
	require.NoError(t, err)
	require.Greater(t, all[0].Position, to)
}

// Compaction keeps an event with a batch of copies because one of them is still queued. Queries find only that one.
func TestMessagesAfterCompaction_Long(t *testing.T) {
	t.Parallel()
	b := withSmallPartitions(t)
	b.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'); select leat.declare_link('s', 'q');
		select leat.publish_batch('s', array['a', 'b', 'c']::bytea[])`)
	acked := domain.MessageID(number(t, b.pool, `select min(message_id) from leat.queue_messages`))
	b.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 2)))`)
	b.dropPartition()

	_, err := b.Message(t.Context(), acked)
	require.ErrorIs(t, err, &domain.Error{Code: domain.EventsGone})
	waiting, err := b.Message(t.Context(), acked+2)
	require.NoError(t, err)
	require.Equal(t, queries.Ready, waiting.State)
	require.Equal(t, "c", string(waiting.Payload))
	space, err := b.KeptSpace(t.Context())
	require.NoError(t, err)
	require.Regexp(t, `^about \d+ kB in stream s, about .* in queue q$`, space)
}
