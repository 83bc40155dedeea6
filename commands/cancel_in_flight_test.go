package commands_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func TestCancelInFlightIsNoFailure(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{MaxDeliveries: new(1)})
		b.publishTexts(mode, "k", "1", "2", "3")
		waiting := b.publish(mode, commands.Message{RoutingKey: "k", Payload: []byte("4")})[0]
		held := b.receive(mode, 2)
		require.NoError(t, b.CancelInFlight(t.Context(), "ann", mode, held[0].MessageID))
		require.NoError(t, b.CancelInFlight(t.Context(), "ann", mode, waiting))
		require.Equal(t, domain.MessageNotWaiting, refusal(t, b.CancelInFlight(t.Context(), "ann", mode, waiting)).Code)

		result, err := b.Ack(t.Context(), settle(mode, held...))
		require.NoError(t, err)
		require.Equal(t, 1, result.Settled)
		require.Equal(t, domain.LeaseLost, result.Failed[0].Code)
		require.Equal(t, []string{"3"}, payloads(b.poll(commands.PollRequest{Queue: mode, Max: 10})))
	}
	b.verify()
}

func TestCancelInFlightOfAProbe(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{MaxDeliveries: new(1)})
	exec(t, b.pool, `select leat_core.alter_channel('q', '{"circuit_cool_down": "1 s"}', 'test')`)
	b.publishTexts("q", "k", "1", "2", "3")
	b.failFor(0, "q", b.receive("q", 1)...)
	probe := b.receive("q", 1)
	require.Equal(t, []string{"1"}, payloads(probe))
	require.NoError(t, b.CancelInFlight(t.Context(), "ann", "q", probe[0].MessageID))
	for _, want := range []string{"2", "3"} {
		next := b.receive("q", 1)
		require.Equal(t, []string{want}, payloads(next))
		b.ack("q", next...)
	}
	b.verify()
}
