package amqp

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// idleHandle is a queue consumer that never loses a delivery.
type idleHandle struct{ consumerHandle }

func (idleHandle) holds(unackedDelivery) bool { return true }

func TestHowLongAnIsolationLasts(t *testing.T) {
	t.Parallel()
	const s, never = time.Second, 100 * time.Hour
	for name, c := range map[string]struct {
		lease, processingTimeout time.Duration
		earlierAck, isolatedAck  time.Duration // when the client acks a delivery that it has already, and the isolated one
		want                     time.Duration
	}{
		"a slow job":                        {isolatedAck: 45 * s, want: 45 * s},
		"a slow job after another":          {earlierAck: 45 * s, isolatedAck: 90 * s, want: 90 * s},
		"a job that needs its long lease":   {lease: time.Hour, isolatedAck: 1000 * s, want: 1000 * s},
		"a quick job beside a long one":     {lease: time.Hour, earlierAck: never, isolatedAck: 31 * s, want: 31 * s},
		"a partial batch":                   {lease: time.Hour, earlierAck: never, isolatedAck: never, want: 60 * s},
		"the first of a batch":              {isolatedAck: never, want: 300 * s},
		"a partial batch with a timeout":    {processingTimeout: 10 * s, earlierAck: never, isolatedAck: never, want: 9 * s},
		"a batch's first with a timeout":    {processingTimeout: 100 * s, isolatedAck: never, want: 90 * s},
		"a timeout shortens the first wait": {processingTimeout: 100 * s, earlierAck: never, isolatedAck: never, want: 40 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn := &connection{server: &Server{}, channels: map[uint16]*channel{}, frameMax: 4096, out: &frameWriter{writing: true}}
				ch := newChannel(conn, 1)
				conn.channels[1] = ch
				for _, tag := range []string{"alone", "other"} {
					ch.consumers[tag] = &consumer{
						connection: conn, handle: idleHandle{}, usesPolicy: true, channel: ch, prefetch: 2, ctx: t.Context(), settleSignal: make(chan struct{}, 1),
					}
				}
				alone, other := ch.consumers["alone"], ch.consumers["other"]
				ch.assignTag(unackedDelivery{source: &other.deliverySource}, false)
				for tag, after := range map[uint64]time.Duration{1: c.earlierAck, 2: c.isolatedAck} {
					ack := time.AfterFunc(after, func() {
						ch.mu.Lock()
						defer ch.mu.Unlock()
						ch.removeUnacked(tag)
						ch.wakeConsumers()
					})
					defer ack.Stop()
				}
				go alone.deliverAlone([]outgoingMessage{{source: &alone.deliverySource}}, c.lease, c.processingTimeout)

				<-time.After(c.want - time.Millisecond)
				_, room := other.prefetchAndFreeSlots()
				require.Zero(t, room)
				<-time.After(2 * time.Millisecond)
				_, room = other.prefetchAndFreeSlots()
				require.Positive(t, room)
			})
		})
	}
}
