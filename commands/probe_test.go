package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// G5: a circuit breaker never uses a non-retryable dead letter as its probe. Only a user can recover
// it, and its key stays blocked while it is there.
func TestG5NonRetryableIsNoProbe(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{
		NonRetryable: new([]string{"Declined"}), Circuit: commands.CircuitPatch{CoolDown: new(time.Millisecond)},
	})
	decline := func() {
		t.Helper()
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", b.take("f", "k")), ErrorClass: "Declined"})
		require.NoError(t, err)
	}
	unprobed := func() {
		t.Helper()
		exec(t, b.pool, `select leat.sweep(null)`)
		require.Equal(t, []string{"open"}, texts(t, b.pool, `select state from leat.circuits where probe_at is null`))
		b.nothing()
		b.verify()
	}
	ids := b.publish("f", keyed("k", "1", "2", "3")...)
	decline()
	unprobed()

	exec(t, b.pool, `update leat.circuits set probe_at = clock_timestamp()`) // simulate the state left by release 1.3.0
	// The test's own sweep would skip the circuit while the broker's sweep has locked it.
	require.Eventually(t, func() bool {
		return counted(t, b.pool, `select count(*) from leat.circuits where probe_at is not null`) == 0
	}, timeout, 5*time.Millisecond)
	unprobed()

	_, err := b.PurgeDeadLetters(ctx, commands.DeadLetters{Queue: "f", IDs: ids[:1]})
	require.NoError(t, err)
	b.verify()
	decline() // fails the key's next message, which is now the circuit's probe
	unprobed()
	require.Equal(t, []string{"2 non_retryable", "3 circuit_open"}, b.causes())

	// Once a user has closed the circuit and left its dead letters behind, no later probe recovers them, even a successful one.
	b.shut("k", false)
	b.publishTexts("f", "k", "4")
	b.reject(b.take("f", "k"))
	require.Equal(t, []string{"4"}, b.drain("f", "k", 1))
	b.waitCircuit()
	require.Equal(t, []string{"2 non_retryable", "3 circuit_open"}, b.causes())
	b.verify()
}
