package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// A snoozed message keeps its attempt count, its order within its routing key and its TTL, even after the views are
// rebuilt.
func TestSnooze(t *testing.T) {
	t.Parallel()
	b := setup(t)
	snooze := func(queue string, delay time.Duration, d commands.Delivery) commands.SettleResult {
		t.Helper()
		result, err := b.Snooze(ctx, settle(queue, d), delay)
		require.NoError(t, err)
		return result
	}
	for queue, mode := range map[string]string{"f": spec.FIFO, "s": spec.Standard} {
		b.declare(queue, mode, commands.PolicyPatch{MaxDeliveries: new(1), Limit: commands.LimitPatch{Messages: new(int64(10))}})
		b.publishTexts(queue, "k", "first")
		for range 2 {
			d := b.receive(queue, 1)[0]
			require.Equal(t, 1, d.Attempt)
			require.Equal(t, 1, snooze(queue, time.Millisecond, d).Settled)
		}
		d := b.receive(queue, 1)[0]
		_, err := b.Snooze(ctx, settle(queue, d), -time.Second)
		require.Equal(t, "delay", refusal(t, err).Field)
		exec(t, b.pool, `select leat.release($1, array[$2], '1 hour')`, queue, d.Receipt.String())
		require.Equal(t, 1, snooze(queue, time.Hour, d).AlreadySettled)
		b.publishTexts(queue, "k", "second")
	}
	for range 2 {
		b.nothing()
		require.Equal(t, "delayed:1 ready:1", b.states("f"))
		require.Equal(t, "delayed:1 ready:1", b.states("s"))
		b.verify()
		exec(t, b.pool, `select leat_core.lose_views()`)
		exec(t, b.pool, `select leat_core.rebuild_views()`)
	}
	require.Equal(t, []string{"1 0", "1 0"}, texts(t, b.pool,
		`select state || ' ' || attempts from leat_core.replay(0, null) where due_at > clock_timestamp()`), "as point-in-time queries see them")

	b.publish("f", commands.Message{RoutingKey: "mortal", Payload: []byte("1"), TTL: time.Hour})
	snooze("f", 2*time.Hour, b.take("f", "mortal"))
	exec(t, b.pool, `update leat.queue_runs set expires_at = clock_timestamp() where expires_at is not null`) // simulate the passage of time
	b.publishTexts("f", "mortal", "next")
	require.Equal(t, []string{"next"}, payloads(b.receive("f", 1)))
	require.Len(t, texts(t, b.pool, `select actor from leat.events where kind = '`+string(eventstore.MessageExpired)+`'`), 1)
}
