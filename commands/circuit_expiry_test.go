package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
)

// deadKinds returns the payload and the kind of each dead letter of f.
func (b broker) deadKinds() []string {
	return texts(b.t.(*testing.T), b.pool, `
		select convert_from(e.payload, 'UTF8') || ' ' || d.dead_kind
		from leat.fifo_dead_letters d, leat_core.event(d.message_id) e
		where d.queue = 'f'
		order by d.message_id`)
}

// publishExpired publishes a message of the key k whose TTL has ended when it returns.
func (b broker) publishExpired(payload string) {
	b.publish("f", commands.Message{RoutingKey: "k", Payload: []byte(payload), TTL: time.Millisecond})
	exec(b.t.(*testing.T), b.pool, `select pg_sleep(0.002)`)
}

// G5: a failed dead letter whose TTL has ended stays, and its key goes on unless an expiry blocks it.
func TestG5FailedOutlivesItsTTL(t *testing.T) {
	t.Parallel()
	for policy, want := range map[string][]string{
		`{}`:                            {"create rejected"},
		`{"dead_letter_expired": true}`: {"create expired", "pay circuit_open"},
		`{"dead_letter_expired": true, "circuit_skip_expired": true}`: {"create rejected"},
	} {
		b := orders(t, policy)
		b.publishTexts("f", "k", "create", "pay")
		d := b.take("f", "k")
		exec(t, b.pool, `update leat.queue_runs set expires_at = clock_timestamp() where first_id = $1`, d.MessageID)
		b.reject(d)
		require.Len(t, b.work(), 2-len(want), policy)
		require.Equal(t, want, b.causes(), policy)
	}
}

// G5: with skipExpired, a key goes on after an expiry, whether its circuit is closed or open.
func TestG5SkipExpired(t *testing.T) {
	t.Parallel()
	b := orders(t, `{"dead_letter_expired": true, "circuit_skip_expired": true, "dead_letter_to": "failed"}`)
	b.publishExpired("waited")
	b.publishTexts("f", "k", "create")
	b.reject(b.take("f", "k"))
	b.publishExpired("held")
	b.publishTexts("f", "k", "pay")
	require.Equal(t, []string{"create", "pay"}, b.work())
	require.Equal(t, []string{"waited skipped", "held skipped"}, b.deadKinds())
	require.Equal(t, "ready:3", b.states("failed"))
}
