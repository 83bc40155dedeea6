package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/queries"
)

// publishMixed publishes one batch whose payloads are their routing keys, k0 to k9 in turn.
func (b broker) publishMixed(channel string, n int) {
	b.t.Helper()
	messages := make([]commands.Message, n)
	for i := range messages {
		key := fmt.Sprint("k", i%10)
		messages[i] = commands.Message{RoutingKey: key, Payload: []byte(key)}
	}
	b.publish(channel, messages...)
}

func TestMixedRunsKeepTheirKeys(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.exchange("x", spec.Fanout)
	b.link("x", "q", spec.Match{})
	b.publishMixed("q", 100)
	b.publishMixed("x", 100)
	require.Equal(t, []string{"4"}, texts(t, b.pool, `select count(*)::text from leat.queue_runs`))

	listed, _, err := queries.New(b.pool).Messages(ctx, "q", queries.MessagesFilter{RoutingKey: new("k3"), Payload: 2})
	require.NoError(t, err)
	require.Len(t, listed, 20)
	for _, m := range listed {
		require.Equal(t, "k3 k3", m.RoutingKey+" "+string(m.Payload))
	}

	first := b.receive("q", 10)
	b.ack("q", first[1], first[4])
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", first[5:8]...), Action: commands.DeadLetterAction})
	require.NoError(t, err)
	require.Equal(t, []string{"k5", "k6", "k7"}, texts(t, b.pool, `select routing_key from leat.dead_letters order by message_id`))
	exec(t, b.pool, `select leat_core.checkpoint(0)`)
	require.Empty(t, texts(t, b.pool, `select v::text from leat_core.verify_views(true) v`))

	filtered := b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{"k9"}})
	require.Len(t, filtered, 19)
	rest := b.receive("q", 171)
	for i, d := range rest {
		require.Equal(t, string(d.Payload), d.RoutingKey)
		require.True(t, i == 0 || rest[i-1].MessageID < d.MessageID, "the queue keeps its order")
	}
	b.verify()
}

func TestKeyConcurrencyCountsMixedRuns(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishMixed("q", 40)
	b.receive("q", 7)
	exec(t, b.pool, `select leat_core.alter_channel('q', '{"key_concurrency": 1}', 'test')`)
	require.Empty(t, texts(t, b.pool, `select r::text from leat.queue_runs r where state = 0 and keys is not null`), "no later message may overtake these")
	require.ElementsMatch(t, []string{"k7", "k8", "k9"}, payloads(b.poll(commands.PollRequest{Queue: "q"})))
	b.verify()
}

func TestRebuildMixesRuns_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("by-key", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	b.publishMixed("q", 200)
	b.publishMixed("by-key", 20)
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	b.verify()
	require.Equal(t, []string{"q 2", "by-key 20"}, texts(t, b.pool, `select c.name || ' ' || count(*)
		from leat.queue_runs r join leat.channels c on c.id = r.channel_id group by c.id order by c.id`))
	for i, d := range b.receive("q", 200) {
		require.Equal(t, fmt.Sprint("k", i%10), d.RoutingKey)
	}
}

func TestPurgeMeetsASplitOfMixedRuns(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishMixed("q", 10)
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, `select leat.poll('q', routing_keys => '{k3}')`)
	require.NoError(t, err)
	purged := make(chan error, 1)
	go func() {
		_, err := b.Purge(ctx, commands.PurgeRequest{Queue: "q", Actor: "test"})
		purged <- err
	}()
	require.Eventually(t, func() bool {
		return len(texts(t, b.pool, `select query from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`)) > 0
	}, timeout, 5*time.Millisecond)
	require.NoError(t, tx.Commit(ctx))
	require.NoError(t, <-purged)
	require.Equal(t, "in_flight:1", b.states("q"))
}
