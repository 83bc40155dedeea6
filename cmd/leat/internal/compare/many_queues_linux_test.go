package compare

import (
	"context"
	"fmt"
	"math/rand/v2"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/bench"
)

// manyQueues is the workload of overManyQueues, which runs only over AMQP.
const manyQueues = "queues-100"

// overManyQueues publishes through the default exchange to random ones of 100 quorum queues, each with one consumer. The
// producers share eight connections, and so do the consumers. The queues stay for the next turn, which finds them empty.
func (a *arena) overManyQueues(l *bench.Run, on *contestant) (remove func()) {
	const queues, connectionsPerSide = 100, 8
	var connections []*amqp.Connection
	for range 2 * connectionsPerSide {
		connection, err := amqp.Dial(on.amqp)
		require.NoError(a.b, err)
		connections = append(connections, connection)
	}

	// As in production, each queue has a limit and a TTL, which the load never reaches.
	settings := amqp.Table{"x-queue-type": "quorum", "x-max-length": 1_000_000, "x-overflow": "reject-publish", "x-message-ttl": 3_600_000}
	names := make([]string, queues)
	consumers := make(chan func(ctx context.Context, connected func()) error, queues)
	for n := range names {
		names[n] = fmt.Sprint("tenant-", n)
		ch, err := connections[n%connectionsPerSide].Channel()
		require.NoError(a.b, err)
		_, err = ch.QueueDeclare(names[n], true, false, false, false, settings)
		require.NoError(a.b, err)
		_, err = ch.QueuePurge(names[n], false) // the last acks of a turn can be lost with their connection
		require.NoError(a.b, err)
		require.NoError(a.b, ch.Qos(l.Prefetch, 0, false))
		consumers <- func(ctx context.Context, connected func()) error { return ackEach(ctx, l, ch, names[n], connected) }
	}
	close(consumers)
	l.RunConsumer = func(ctx context.Context, connected func()) {
		if consume, ok := <-consumers; ok { // there are more workers than queues
			l.ConsumeCounter.RecordFailure(ctx, consume(ctx, connected))
		}
	}

	producers := make(chan *amqp.Channel, l.Workers)
	for n := range l.Workers {
		ch, err := connections[connectionsPerSide+n%connectionsPerSide].Channel()
		require.NoError(a.b, err)
		require.NoError(a.b, ch.Confirm(false))
		producers <- ch
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		ch := <-producers
		defer func() { producers <- ch }()
		for i := range messages {
			messages[i].RoutingKey = names[rand.IntN(queues)]
		}
		return publishConfirmed(ctx, ch, "", messages)
	}
	return func() {
		for _, connection := range connections {
			require.NoError(a.b, connection.Close())
		}
	}
}
