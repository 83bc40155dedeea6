package ws_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// A consumer that has let a lease expire gets nothing until it gives a sign of life.
func TestSilentConsumer(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.New(t), ws.Config{})
	f.declare("q", commands.Standard, commands.PolicyPatch{MaxDeliveries: new(2), Retry: commands.RetryPatch{BaseDelay: new(time.Millisecond)}})
	p := f.consume("/q?lease=100ms")
	f.publish("q", "x")
	p.take(1) // the consumer goes silent after this: it responds to pings only while reading
	f.waitStates("ready:1")
	require.Never(t, func() bool { return f.states() == "dead:1" }, time.Second, 50*time.Millisecond)
	require.Equal(t, 2, p.take(1)[0].Attempt)
}

// When a queue's lease duration is reduced, a client that can reconnect is asked to do so. Other connections keep the
// duration that was announced when they connected.
func TestShorterLeaseOfTheQueue(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.New(t), ws.Config{Heartbeat: 20 * time.Millisecond})
	f.declare("q", commands.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	plain, flowing := f.consume("/q"), f.consume("/q")
	flowing.send(`{"type":"flow","paused":true}`)
	_, err := f.broker.AlterChannel(t.Context(), "", "q", commands.PolicyPatch{Lease: new(time.Minute)})
	require.NoError(t, err)
	require.Equal(t, eventstore.Busy, flowing.expect(api.FrameError).Problem.Code)
	f.publish("q", "x")
	got := plain.take(1)
	require.Greater(t, time.Until(got[0].LeaseUntil), 50*time.Minute)
	require.Greater(t, time.Until(*plain.settle("extend", "", got...).LeaseUntil), 50*time.Minute)
}
