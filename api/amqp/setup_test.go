package amqp_test

import (
	"os"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m, server.Functions()...)) }

// broker is a broker with its own database.
type broker struct {
	address string // address of the AMQP listener
	*client.Client
}

func start(t *testing.T) broker {
	t.Helper()
	_, database := dbtest.BorrowURL(t)
	return serve(t, database)
}

// serve runs a broker until the test ends.
func serve(t *testing.T, database string) broker {
	t.Helper()
	amqp := servertest.Listen(t)
	b := servertest.Start(t, server.Config{AMQPListener: amqp, DatabaseURL: database})
	leat, err := client.New(b.URL, client.Options{Client: "tester"})
	require.NoError(t, err)
	t.Cleanup(leat.Close)
	return broker{amqp.Addr().String(), leat}
}

// dial connects as a client of RabbitMQ does.
func (b broker) dial(t *testing.T) *rabbit.Connection {
	t.Helper()
	properties := rabbit.NewConnectionProperties()
	properties.SetClientConnectionName("shop")
	conn, err := rabbit.DialConfig("amqp://guest:guest@"+b.address, rabbit.Config{Properties: properties})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func open(t *testing.T, conn *rabbit.Connection) *rabbit.Channel {
	t.Helper()
	ch, err := conn.Channel()
	require.NoError(t, err)
	return ch
}

func (b broker) channel(t *testing.T) *rabbit.Channel {
	t.Helper()
	return open(t, b.dial(t))
}

const timeout = time.Minute

// next returns the next message of a consumer.
func next(t *testing.T, deliveries <-chan rabbit.Delivery) rabbit.Delivery {
	t.Helper()
	select {
	case d, ok := <-deliveries:
		require.True(t, ok, "the consumer has ended")
		return d
	case <-time.After(timeout):
		require.Fail(t, "no message came")
		return rabbit.Delivery{}
	}
}

func declare(t *testing.T, ch *rabbit.Channel, queue string, arguments rabbit.Table) {
	t.Helper()
	_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(t, err)
}

func consume(t *testing.T, ch *rabbit.Channel, queue string) <-chan rabbit.Delivery {
	t.Helper()
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	return deliveries
}

// publish publishes messages with a confirm for each.
func publish(t *testing.T, ch *rabbit.Channel, exchange, key string, messages ...rabbit.Publishing) {
	t.Helper()
	require.NoError(t, ch.Confirm(false))
	confirms := make([]*rabbit.DeferredConfirmation, len(messages))
	for i, m := range messages {
		var err error
		confirms[i], err = ch.PublishWithDeferredConfirm(exchange, key, false, false, m)
		require.NoError(t, err)
	}
	for _, c := range confirms {
		require.True(t, c.Wait())
	}
}

func texts(bodies ...string) (messages []rabbit.Publishing) {
	for _, body := range bodies {
		messages = append(messages, rabbit.Publishing{ContentType: "text/plain", Body: []byte(body)})
	}
	return messages
}
