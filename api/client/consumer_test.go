package client

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// A handler does not start on a message whose lease expired while its worker waited, for example for a message that
// must be handled alone.
func TestNoHandlerBeginsAfterItsLease(t *testing.T) {
	t.Parallel()
	k := newConsumer("q", ConsumeConfig{}.withDefaults(), func(context.Context, []api.Delivery) error {
		t.Error("the handler began")
		return nil
	})
	k.enqueueDeliveries([]api.Delivery{{Receipt: "2:1"}}, k.sessionCount, time.Hour)
	batch := k.dispatchQueue.takeBatch(1)
	batch[0].leaseDeadline.Store(time.Now().UnixNano())
	require.NoError(t, k.runHandler(t.Context(), batch))
	require.Equal(t, []settlement{{held: batch, isRelease: true}}, k.unsentSettlements)
}

// Nor does it start if the consumer was told to stop during that wait.
func TestNoHandlerBeginsAfterAStop(t *testing.T) {
	t.Parallel()
	k := newConsumer("q", ConsumeConfig{}.withDefaults(), func(context.Context, []api.Delivery) error {
		t.Error("the handler began")
		return nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	k.callerDone = ctx.Done()
	k.enqueueDeliveries([]api.Delivery{{Receipt: "2:1"}}, k.sessionCount, time.Hour)
	batch := k.dispatchQueue.takeBatch(1)
	cancel()
	require.NoError(t, k.runHandler(t.Context(), batch))
	require.Equal(t, []settlement{{held: batch, isRelease: true}}, k.unsentSettlements)
}

// In a FIFO queue, a nack waits for the earlier acks of its key, and for no others.
func TestNackWaitsForAcksOfItsKey(t *testing.T) {
	t.Parallel()
	k := newConsumer("q", ConsumeConfig{}.withDefaults(), nil)
	k.fifo = true
	of := func(key string) []*heldMessage {
		h := &heldMessage{}
		h.delivery.RoutingKey = key
		return []*heldMessage{h}
	}
	k.unsentSettlements = []settlement{{held: of("a")}, {held: of("b"), nack: &api.NackFrame{}}, {held: of("a"), nack: &api.NackFrame{}}}
	w := newSettlementWriter(k, nil, 0, time.Hour)
	require.IsType(t, api.FlowFrame{}, w.nextFrame())
	require.IsType(t, api.SettleFrame{}, w.nextFrame())
	require.IsType(t, api.NackFrame{}, w.nextFrame())
	require.Nil(t, w.nextFrame())
	w.onSettled(api.SettledFrame{ID: 1})
	require.IsType(t, api.NackFrame{}, w.nextFrame())
}
