package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// A paused queue delivers no messages, on any broker or to SQL callers. All other commands still work. Waiting polls
// get the messages when it is resumed.
func TestPausedQueue(t *testing.T) {
	t.Parallel()
	b := setup(t)
	other := serve(t, b.pool, commands.Config{})
	pause := func(queue, reason string) {
		c, err := b.AlterChannel(ctx, "ann", queue, commands.PolicyPatch{Paused: &reason})
		require.NoError(t, err)
		require.Equal(t, reason, c.Policy.Paused)
	}
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{})
		b.publishTexts(mode, "a", "1", "2")
		before := b.receive(mode, 1)
		pause(mode, "the bank is down")

		b.publishTexts(mode, "b", "3")
		require.Equal(t, 1, b.ack(mode, before...).Settled)
		for _, some := range []broker{b, other} {
			require.Empty(t, some.poll(commands.PollRequest{Queue: mode}))
			require.Empty(t, some.poll(commands.PollRequest{Queue: mode, RoutingKeys: []string{"b"}}))
		}
		require.Empty(t, texts(t, b.pool, `select p::text from leat.poll('`+mode+`', 10) p`))

		got := make(chan []commands.Delivery)
		go func() { got <- other.poll(commands.PollRequest{Queue: mode, Wait: time.Minute}) }()
		require.Eventually(t, func() bool { return other.Waiting() == 1 }, timeout, time.Millisecond)
		pause(mode, "")
		require.NotEmpty(t, <-got)
	}
	require.Equal(t, []string{"ann the bank is down", "ann ", "ann the bank is down", "ann "},
		texts(t, b.pool, `select actor || ' ' || (data ->> 'paused') from leat.events where kind = 'channel.altered' order by position`))
	_, err := b.AlterChannel(ctx, "", spec.FIFO, commands.PolicyPatch{Paused: new("\x00")})
	require.Equal(t, "paused", refusal(t, err).Field)
}
