package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

func TestHoldRestartsExpiredLeases(t *testing.T) {
	t.Parallel()
	b := setup(t)
	expired := func(queue, mode string, processingTimeout time.Duration) commands.Delivery {
		b.declare(queue, mode, commands.PolicyPatch{MaxDeliveries: new(1), ProcessingTimeout: &processingTimeout})
		b.publishTexts(queue, "key", "1")
		d := b.receive(queue, 1)[0]
		b.endLeases(queue, d)
		return d
	}
	hold := func(queue string, d commands.Delivery) int {
		result, err := b.Hold(ctx, commands.ExtendRequest{SettleRequest: settle(queue, d), Lease: time.Hour})
		require.NoError(t, err)
		return result.Settled
	}

	t.Run("that a sweep has spared", func(t *testing.T) {
		for mode, processingTimeout := range map[string]time.Duration{spec.Standard: 0, spec.FIFO: time.Hour} {
			d := expired(mode, mode, processingTimeout)
			exec(t, b.pool, `select leat_core.sweep(null, null, $1)`, d.PublishedAt)
			result, _, err := b.Extend(ctx, commands.ExtendRequest{SettleRequest: settle(mode, d)})
			require.NoError(t, err)
			require.Zero(t, result.Settled, "Extend restarts nothing")
			require.Equal(t, 1, hold(mode, d))
			require.Equal(t, 1, b.ack(mode, d).Settled)
		}
		b.verify()
	})

	t.Run("not after a sweep has ended them", func(t *testing.T) {
		d := expired("swept", spec.Standard, 0)
		b.waitStates("swept", "dead:1")
		require.Zero(t, hold("swept", d))
	})

	t.Run("not after the processing timeout", func(t *testing.T) {
		d := expired("timed", spec.Standard, time.Hour)
		exec(t, b.pool, `set local session_replication_role = replica;
			update leat.events set at = at - interval '2 hours' where position = `+d.Receipt.Delivery.String())
		require.Zero(t, hold("timed", d))
		b.waitStates("timed", "dead:1")
	})
}
