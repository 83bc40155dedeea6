package amqp_test

import (
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/servertest"
	"leat/migrations/dbtest"
)

func TestUnusualNames_Long(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "by-key", rabbit.Table{"x-dead-letter-exchange": ""})
	rejecting := consume(t, ch, "by-key")
	for _, name := range []string{"jobs ", " jobs", "..", "new\u00a0jobs+%41", strings.Repeat("x", 255), strings.Repeat("\t", 255)} {
		require.NoError(t, ch.ExchangeDeclare(name, "fanout", true, false, false, false, nil), "%q", name)
		declare(t, ch, name, nil)
		require.NoError(t, ch.QueueBind(name, "", name, false, nil))
		require.NoError(t, ch.QueueBind("by-key", "", name, false, nil))
		deliveries := consume(t, ch, name)
		publish(t, ch, name, name, texts("routed")...)
		require.Equal(t, name, next(t, deliveries).Exchange)
		require.NoError(t, next(t, rejecting).Reject(false))
		require.Equal(t, name, next(t, deliveries).Headers["x-first-death-exchange"], "the dead letter finds the queue by its key")
		publish(t, ch, "", name, texts("direct")...)
		require.Equal(t, "direct", string(next(t, deliveries).Body))
	}

	long := strings.Repeat("x", 255) + ".@exchange"
	_, err := b.Publish(t.Context(), long, api.Message{Payload: []byte(`1`)})
	require.NoError(t, err, "other protocols reach the channel")
	require.Equal(t, "1", string(next(t, rejecting).Body))

	queue, err := ch.QueueDeclare("ma\ril\n", true, false, false, false, nil)
	require.NoError(t, err)
	require.Equal(t, "mail", queue.Name)
	require.NoError(t, ch.ExchangeDeclare("events\n", "fanout", true, false, false, false, nil))
	require.NoError(t, ch.QueueBind("mail\n", "", "events\r\n", false, nil))
	publish(t, ch, "events", "", texts("hello")...)
	count, err := ch.QueueDelete("mail\n", false, false, false)
	require.NoError(t, err)
	require.Equal(t, 1, count)
}

func TestDeclareOK(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	b := start(t)
	conn := b.dial(t)
	check := func(name string) (rabbit.Queue, error) {
		return open(t, conn).QueueDeclarePassive(name, false, false, false, false, nil)
	}
	ch := open(t, conn)
	_, err := ch.QueueDeclare("short-lived", false, false, true, false, rabbit.Table{"x-expires": 100})
	require.NoError(t, err)

	declare(t, ch, "history", rabbit.Table{"x-queue-type": "stream"})
	stream, err := check("history")
	require.NoError(t, err)
	require.Zero(t, stream.Messages)
	publish(t, ch, "", "history", texts("1", "2", "3")...)
	stream, err = check("history")
	require.NoError(t, err)
	require.Equal(t, 3, stream.Messages)

	declare(t, ch, "requests", nil)
	requester := b.channel(t)
	_, err = requester.Consume("amq.rabbitmq.reply-to", "", true, false, false, false, nil)
	require.NoError(t, err)
	publish(t, requester, "", "requests", rabbit.Publishing{ReplyTo: "amq.rabbitmq.reply-to"})
	address := next(t, consume(t, ch, "requests")).ReplyTo
	waiting, err := ch.QueueDeclare(address, false, false, false, false, nil)
	require.NoError(t, err)
	require.Equal(t, 1, waiting.Consumers)
	require.NoError(t, requester.Close())
	_, err = check(address)
	require.ErrorContains(t, err, "NOT_FOUND")

	require.Eventually(t, func() bool {
		_, err := b.Channel(t.Context(), "short-lived") // unlike a redeclaration, this lookup does not restart the queue's expiry timer
		return err != nil && strings.Contains(err.Error(), "short-lived")
	}, timeout, 50*time.Millisecond, "x-expires holds for an exclusive queue")
}

func TestExclusiveQueueOfDeadBrokerIgnoresLongExpiry(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	ch := b.channel(t)
	for name, exclusive := range map[string]bool{"orphan": true, "owned": true, "shared": false} {
		_, err := ch.QueueDeclare(name, false, false, exclusive, false, rabbit.Table{"x-expires": 86_400_000})
		require.NoError(t, err)
	}
	_, err := pool.Exec(t.Context(), `update leat.channels set amqp = amqp || '{"owner": "a dead broker"}' where name = 'orphan'`)
	require.NoError(t, err)
	var left []string
	require.Eventually(t, func() bool {
		// Backdate the brokers' uptime on every try. A broker declares another dead only after a period of
		// uninterrupted service, and an overloaded test machine can interrupt that period.
		return pool.QueryRow(t.Context(), `
			with aged as (update leat.brokers set since = now() - interval '1 h', resumed_at = now() - interval '1 h')
			select array(select name from leat.channels where kind = 'queue' and deleted_at is null)`).Scan(&left) == nil && len(left) < 3
	}, timeout, 50*time.Millisecond)
	require.ElementsMatch(t, []string{"owned", "shared"}, left)
}
