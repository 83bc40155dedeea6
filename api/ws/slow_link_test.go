package ws_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// Deliveries whose leases end while they wait for a slow link are not sent any more.
func TestSlowLinkSkipsWhatWasTakenBack(t *testing.T) {
	t.Parallel()
	const messages = 16 // of 1 MB: more than the sockets buffer, and one claim
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{})
	f.publish("q", slices.Repeat([]string{strings.Repeat("x", 1_000_000)}, messages)...)
	p := f.consume("/q?lease=1s")
	p.send(`{"type":"working"}`)
	frame := p.expect(api.FrameDeliveries)
	claim := claimOf(frame.Deliveries[0])
	require.Eventually(t, func() bool { return !strings.Contains(f.states(), "in_flight") }, timeout, 10*time.Millisecond)

	sent := 0
	for claimOf(frame.Deliveries[0]) == claim {
		sent += len(frame.Deliveries)
		frame = p.expect(api.FrameDeliveries)
	}
	require.Less(t, sent, messages)
}

// Cancelling some deliveries that wait for a slow link does not keep back the others.
func TestSlowLinkSendsWhatIsStillHeld(t *testing.T) {
	t.Parallel()
	const messages = 16
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{})
	f.publish("q", slices.Repeat([]string{strings.Repeat("x", 1_000_000)}, messages)...)
	p := f.consume("/q?lease=1h")
	frame := p.expect(api.FrameDeliveries)
	first := frame.Deliveries[0].MessageID
	last := first + messages - 1
	for id := first + 1; id < last; id++ {
		require.NoError(t, f.broker.CancelInFlight(t.Context(), "ann", "q", id))
	}

	for !slices.ContainsFunc(frame.Deliveries, func(d api.Delivery) bool { return d.MessageID == last }) {
		frame = p.any()
	}
}

// claimOf returns the part of a receipt that the deliveries of one claim share.
func claimOf(d api.Delivery) string {
	claim, _, _ := strings.Cut(d.Receipt, ":")
	return claim
}
