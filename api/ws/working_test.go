package ws_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// work tells the broker which messages the consumer has started and finished processing, and waits until the broker has
// read that frame.
func (p *puller) work(started, finished []api.Delivery) {
	p.t.Helper()
	p.send(fmt.Sprintf(`{"type":"working","started":%s,"finished":%s}`, receipts(started), receipts(finished)))
	p.settle("extend", "", started...)
}

// When a consumer disconnects, only the message that it was processing uses up an attempt. That message's last attempt
// is marked to run with no other handler active.
func TestLostConsumer(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	retry := commands.RetryPatch{BaseDelay: new(time.Millisecond)}
	f.declare("q", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour), MaxDeliveries: new(2), Retry: retry})
	f.publish("q", "done", "poison", "prefetched")
	p := f.consume("/q")
	first := p.take(3)
	p.work(first[:1], nil)
	p.work(first[1:2], first[:1])
	_ = p.conn.CloseNow()

	p = f.consume("/q")
	var got []string
	for len(got) < 3 {
		for _, d := range p.expect(api.FrameDeliveries).Deliveries {
			got = append(got, fmt.Sprint(string(d.Bytes()), " ", d.Attempt, d.Suspect, d.Alone))
			p.settle("ack", "", d)
		}
	}
	require.Equal(t, []string{"done 1 true false", "poison 2 true true", "prefetched 1 true false"}, got)
}

// A broker that stops leaves a message to its running handler, which settles it at another broker.
func TestShutdownSparesHandlers(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	a, b := newFarm(t, pool, ws.Config{}), newFarm(t, pool, ws.Config{})
	a.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	a.publish("q", "running", "prefetched")
	p := a.consume("/q")
	running := p.take(2)[:1]
	p.work(running, nil)
	other := b.consume("/q")
	a.stop()
	p.closed(api.CloseGoingAway, domain.ShuttingDown)
	require.Equal(t, []string{"prefetched"}, payloads(other.take(1)))
	require.Equal(t, 1, other.settle("ack", "", running...).Settled)
}

// A consumer that falls silent costs only the message in its handler an attempt. It learns that it has lost the others.
func TestStalledConsumer(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour), MaxDeliveries: new(1)})
	f.publish("q", "running", "prefetched")
	p := f.consume("/q?lease=10s")
	p.send(`{"type":"flow","paused":false}`)
	held := p.take(2)
	p.work(held[:1], nil)
	leaseEnd := p.shortenLeases("4s", held...) // 2/5 of the lease, so the broker's next check extends the prefetched message
	p.send(`{"type":"flow","paused":true}`)
	require.Equal(t, []string{held[1].Receipt}, p.expect(api.FrameRevoked).Receipts)
	require.False(t, time.Now().Before(leaseEnd), "the client may start a handler until the lease ends")
	f.waitStates("dead:1 ready:1")
	require.Len(t, p.settle("extend", "", held[1]).Failed, 1)
}

// A handler can block the report of its own start. Its message is spared at first, but does not come back for ever.
func TestStallBeforeTheStartIsReported_Long(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		spared  int
		wakesUp bool
	}{"the report comes late": {1, true}, "the worker hangs": {2, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFarm(t, dbtest.Borrow(t), ws.Config{})
			f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour), MaxDeliveries: new(1)})
			f.publish("q", "poison")
			stall := func(lease string) (*puller, []api.Delivery) {
				p := f.consume("/q?lease=" + lease)
				p.send(`{"type":"working"}`)
				held := p.take(1)
				p.send(`{"type":"flow","paused":true}`)
				return p, held
			}
			for i := range test.spared {
				p, held := stall("10s")
				p.shortenLeases("4s", held...) // as in TestStalledConsumer
				p.expect(api.FrameRevoked)
				f.waitStates("ready:1")
				if test.wakesUp {
					p.work(held, nil)
				}
				_ = p.conn.CloseNow()
				require.Eventually(t, func() bool { return int(f.closed.Load()) > i }, timeout, 10*time.Millisecond)
			}
			stall("2s")
			f.waitStates("dead:1")
		})
	}
}

// A consumer that wakes up just after its leases have ended cannot keep the messages behind the expired one of a FIFO key.
func TestLateExtensionOfPrefetchedMessages(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour)})
	f.publish("q", "running", "behind")
	p := f.consume("/q?lease=8s")
	held := p.take(2)
	p.work(held[:1], nil)
	p.shortenLeases("3s", held...) // under 2/5 of the lease, so the broker's next check extends the prefetched message
	<-time.After(3 * time.Second)
	require.Len(t, p.settle("extend", "", held[1]).Failed, 1)
}

// Deliveries pause while 16 MiB wait for a handler, whatever the prefetch. Messages in handlers do not count.
func TestPrefetchIsBoundedByBytes_Long(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{Heartbeat: 100 * time.Millisecond})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	p := f.consume("/q")
	p.conn.SetReadLimit(-1)
	p.send(`{"type":"working"}`)
	f.publish("q", "small")
	p.settle("ack", "", p.take(1)...) // the response shows that the broker has read the working frame
	large := strings.Repeat("x", 1<<20)
	var held []api.Delivery
	for range 16 {
		f.publish("q", large)
		held = append(held, p.take(1)...)
	}
	f.publish("q", large, large, large)
	p.expect(api.FrameHeartbeat)
	p.work(held[:2], nil)
	p.take(2)
	p.expect(api.FrameHeartbeat)
	require.Equal(t, "in_flight:18 ready:1", f.states())
}
