package amqp_test

import (
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
)

func TestG4ConsumersGetOneMessageOfAKey(t *testing.T) {
	t.Parallel()
	b, run := scenes(t)
	run("by default", func(t *testing.T, s scene) {
		b.declareNative(t, "ledger", "fifo", 5, "1", "2", "3")
		_, err := b.Publish(t.Context(), "ledger", api.Message{RoutingKey: "other", Payload: []byte("4")})
		require.NoError(t, err)
		deliveries := s.listen("ledger", 0, nil)
		first := s.expect(deliveries, "1")
		s.expect(deliveries, "4")
		require.NoError(t, first.Ack(false))
		require.NoError(t, s.expect(deliveries, "2").Nack(false, true))
		b.awaitStates(t, "ledger", "delayed:1 ready:0 inFlight:1")
	})
	run("unless they ask for batches", func(t *testing.T, s scene) {
		b.declareNative(t, "bulk", "fifo", 5, "1", "2", "3")
		s.expect(s.listen("bulk", 0, rabbit.Table{"leat-batches": true}), "1", "2", "3")
		_, err := s.Consume("bulk", "", false, false, false, false, rabbit.Table{"leat-batches": "yes"})
		require.ErrorContains(t, err, "invalid arg 'leat-batches'")
	})
}

// BenchmarkBusyKey drains the backlog of one FIFO key, by default and with leat-batches. The consumer has a prefetch of 100,
// does no work, and acks each message.
func BenchmarkBusyKey(b *testing.B) {
	const backlog = 2000
	listener := servertest.Listen(b)
	leat, err := client.New(servertest.Start(b, server.Config{AMQPListener: listener}).URL, client.Options{})
	require.NoError(b, err)
	defer leat.Close()
	_, err = leat.DeclareChannel(b.Context(), "ledger", api.ChannelSpec{Mode: "fifo"})
	require.NoError(b, err)
	conn, err := rabbit.Dial("amqp://guest:guest@" + listener.Addr().String())
	require.NoError(b, err)
	defer func() { _ = conn.Close() }()

	drain := func(batches bool) time.Duration {
		_, err := leat.PublishBatch(b.Context(), "ledger", client.Batch{Lines: []byte(strings.Repeat(`{"routingKey":"ann","payload":1}`+"\n", backlog))})
		require.NoError(b, err)
		ch, err := conn.Channel()
		require.NoError(b, err)
		require.NoError(b, ch.Qos(100, 0, false))
		began := time.Now()
		deliveries, err := ch.Consume("ledger", "", false, false, false, false, rabbit.Table{"leat-batches": batches})
		require.NoError(b, err)
		for range backlog {
			require.NoError(b, (<-deliveries).Ack(false))
		}
		require.NoError(b, ch.Close()) // waits until the acks are stored
		return time.Since(began)
	}
	drain(true) // warms up the database's sessions
	var single, batched time.Duration
	for b.Loop() {
		single += drain(false)
		batched += drain(true)
	}
	b.ReportMetric(float64(b.N*backlog)/single.Seconds(), "default-msgs/s")
	b.ReportMetric(float64(b.N*backlog)/batched.Seconds(), "batches-msgs/s")
	b.ReportMetric(single.Seconds()/batched.Seconds(), "ratio")
}
