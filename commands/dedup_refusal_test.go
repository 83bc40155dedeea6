package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// strayDedupIDs returns the dedup IDs whose message is not in the log.
func (b broker) strayDedupIDs() []string {
	b.t.Helper()
	return texts(b.t, b.pool, `select d.dedup_id from leat.dedup d where not exists (select from leat.events e where e.position = d.message_id)`)
}

// G2: during a rebuild, a publish that reaches a queue with a limit waits. Its attempts must not use up its dedup ID, or the
// next one would be confirmed as the duplicate of a message that does not exist.
func TestG2DedupIDSurvivesARebuild(t *testing.T) {
	t.Parallel()
	b := serve(t, dbtest.Borrow(t), commands.Config{PublishWait: 20 * time.Millisecond})
	b.declare("q", spec.Standard, limit(10))
	b.declare("fifo", spec.FIFO, limit(10))
	b.declare("source", spec.Standard, commands.PolicyPatch{})
	b.exchange("exchange", spec.Topic)
	b.link("source", "q", topic("#"))
	b.link("exchange", "fifo", topic("#"))
	channels := []string{"q", "fifo", "source", "exchange"}
	earlier, later := commands.Message{DedupID: "earlier"}, commands.Message{DedupID: "later"}
	originals := map[string]domain.MessageID{}
	for _, channel := range channels {
		originals[channel] = b.publish(channel, earlier)[0]
	}

	exec(t, b.pool, `select leat_core.lose_views()`)
	for _, channel := range channels {
		_, err := b.Publish(ctx, commands.PublishRequest{Channel: channel, Messages: []commands.Message{earlier, later}})
		require.Equal(t, domain.Busy, refusal(t, err).Code, channel)
		require.ErrorContains(t, err, "until the queue views are rebuilt", channel)
	}
	require.Empty(t, b.strayDedupIDs())

	exec(t, b.pool, `select leat_core.rebuild_views()`)
	for _, channel := range channels {
		result, err := b.Publish(ctx, commands.PublishRequest{Channel: channel, Messages: []commands.Message{earlier, later}})
		require.NoError(t, err)
		require.Equal(t, originals[channel], result.Messages[0].MessageID, "a refused duplicate leaves its original's dedup ID alone")
		require.False(t, result.Messages[1].Duplicate, channel)
	}
	require.Equal(t, "ready:4", b.states("q"))
	require.Equal(t, "ready:4", b.states("fifo"))
	b.verify()
}

// A publish that no link has taken is repeated once the link exists, and must then be stored.
func TestUnroutableMessageKeepsNoDedupID(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Topic)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	paid, sent := commands.Message{RoutingKey: "paid", DedupID: "1"}, commands.Message{RoutingKey: "sent", DedupID: "2"}
	duplicates := func(messages ...commands.Message) (are []bool) {
		result, err := b.Publish(ctx, commands.PublishRequest{Channel: "x", Messages: messages})
		require.NoError(t, err)
		for _, m := range result.Messages {
			are = append(are, m.Duplicate)
		}
		return are
	}
	held := func() []string { return texts(t, b.pool, `select dedup_id from leat.dedup order by 1`) }
	require.Equal(t, []bool{false, false}, duplicates(paid, paid))
	b.execute(`select leat.publish('x', '1', 'sent', dedup_id => '2')`)
	require.Empty(t, held())

	link := b.link("x", "q", topic("paid"))
	require.Equal(t, []bool{false, false, true}, duplicates(sent, paid, paid))
	require.Empty(t, texts(t, b.pool, `select v::text from leat_core.verify_dedup() v`))
	b.execute(`delete from leat.dedup; select leat_core.rebuild_dedup()`)
	require.Equal(t, []string{"1"}, held())

	b.execute(`select leat.delete_link($1)`, link.ID)
	require.Equal(t, []bool{true, false}, duplicates(paid, sent), "the ID of a stored message outlasts its link")
	b.link("x", "q", topic("#"))
	require.Equal(t, []bool{true, false}, duplicates(paid, sent))
	require.Equal(t, "ready:2", b.states("q"))

	b.execute(`
		insert into leat.events (kind, channel_id, routing_key, payload, data) -- as earlier releases have logged an unroutable message
		values ('message.published', (leat_core.live_channel('x')).id, 'lost', '', '{"dedupId": "3"}');
		select leat_core.rebuild_dedup()`)
	require.Equal(t, []string{"1", "2", "3"}, held())
}

// A message whose original is refused in the same write is neither a duplicate nor a conflict. The broker tries it again, and a
// caller's own transaction gets an error for it.
func TestDuplicateOfARefusedMessage(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, limit(1))
	b.publishTexts("q", "", "fills the queue")
	request := commands.PublishRequest{Channel: "q", Partial: true, Messages: []commands.Message{
		{DedupID: "1", Payload: []byte("a")}, {DedupID: "1", Payload: []byte("a")}, {DedupID: "1", Payload: []byte("b")},
	}}
	codes := func(result commands.PublishResult, err error) (list []domain.Code) {
		require.NoError(t, err)
		for _, m := range result.Messages {
			require.NotNil(t, m.Err)
			list = append(list, m.Err.Code)
		}
		return list
	}
	require.Equal(t, []domain.Code{domain.QueueFull, domain.QueueFull, domain.QueueFull}, codes(b.Publish(ctx, request)))

	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	require.Equal(t, []domain.Code{domain.QueueFull, domain.Busy, domain.Busy}, codes(b.PublishTx(ctx, tx, request)))
	require.NoError(t, tx.Commit(ctx))
	require.Empty(t, b.strayDedupIDs())
}
