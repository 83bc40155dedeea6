package amqp

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A client that acks in batches settles nothing until it gets more, so an isolation must end without its help.
func TestIsolationEndsWithoutAnAck(t *testing.T) {
	t.Parallel()
	for processingTimeout, want := range map[time.Duration]time.Duration{0: time.Minute, 10 * time.Second: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			conn := &connection{channels: map[uint16]*channel{}}
			ch := newChannel(conn, 1)
			conn.channels[1] = ch
			for _, tag := range []string{"full", "other"} {
				ch.consumers[tag] = &consumer{connection: conn, usesPolicy: true, channel: ch, prefetch: 1, ctx: t.Context()}
			}
			full, other := ch.consumers["full"], ch.consumers["other"]
			ch.assignTag(unackedDelivery{source: &full.deliverySource}, false)
			go full.deliverAlone(make([]outgoingMessage, 1), time.Minute, processingTimeout)

			<-time.After(want - time.Millisecond)
			_, room := other.prefetchAndFreeSlots()
			require.Zero(t, room)
			<-time.After(2 * slowClientThreshold)
			_, room = other.prefetchAndFreeSlots()
			require.Equal(t, 1, room)
		})
	}
}
