package amqp_test

import (
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
)

// stallingConn calls stall before each read, once the first large message has begun to arrive.
type stallingConn struct {
	net.Conn
	received int
	stall    func()
}

func (c *stallingConn) Read(into []byte) (int, error) {
	if c.received > 100_000 {
		c.stall()
	}
	n, err := c.Conn.Read(into)
	c.received += n
	return n, err
}

// Deliveries that an operator takes back while they wait for a slow link are not sent any more.
func TestSlowLinkSkipsWhatWasTakenBack_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	const messages = 16 // of 1 MB: more than the sockets buffer, and one claim
	b := start(t)
	declare(t, b.channel(t), "q", nil)
	message := api.Message{Payload: []byte(`"` + strings.Repeat("x", 1_000_000) + `"`)}
	_, err := b.PublishBatch(t.Context(), "q", client.Batch{Messages: slices.Repeat([]api.Message{message}, messages)})
	require.NoError(t, err)

	stalled := make(chan struct{})
	resumed := make(chan struct{})
	stall := sync.OnceFunc(func() {
		close(stalled)
		<-resumed
	})
	conn, err := rabbit.DialConfig("amqp://guest:guest@"+b.address, rabbit.Config{
		Heartbeat: timeout,
		Dial: func(network, address string) (net.Conn, error) {
			conn, err := net.Dial(network, address)
			return &stallingConn{Conn: conn, stall: stall}, err
		},
	})
	require.NoError(t, err)
	defer conn.Close()
	resume := sync.OnceFunc(func() { close(resumed) })
	defer resume()
	deliveries := consume(t, open(t, conn), "q")
	select {
	case <-stalled:
	case <-time.After(timeout):
		require.Fail(t, "no message arrives")
	}
	list, err := b.Consumers(t.Context(), client.ActivityFilter{Channel: "q"})
	require.NoError(t, err)
	result, err := b.DisconnectConsumer(t.Context(), "q", api.RelieveRequest{Consumer: list.Consumers[0].Consumer})
	require.NoError(t, err)
	require.Equal(t, messages, result.Released)

	resume()
	sent := 0
	for range deliveries { // until the broker cancels the consumer
		sent++
	}
	require.Positive(t, sent)
	require.Less(t, sent, messages)
}
