package server

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// useSocket takes one message from a queue or stream over a WebSocket. settings has fields of the client's configuration.
func (t *tour) useSocket(path, settings string) {
	c, err := client.New(t.url(), client.Options{Token: t.token})
	require.NoError(t, err)
	defer c.Close()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	channel := strings.Split(path, "/")[3]
	if strings.HasSuffix(path, "/consume") {
		var config client.ConsumeConfig
		require.NoError(t, json.Unmarshal([]byte(settings), &config))
		err = c.Consume(ctx, channel, config, func(context.Context, api.Delivery) error { stop(); return nil })
	} else {
		var config client.SubscribeConfig
		require.NoError(t, json.Unmarshal([]byte(settings), &config))
		err = c.Subscribe(ctx, channel, config, func(context.Context, client.Message) error { stop(); return nil })
	}
	require.NoError(t, err, path)
	require.ErrorIs(t, ctx.Err(), context.Canceled, "no message came from %s", path)
}

// useAMQP publishes, gets and consumes. Without a name, it declares a temporary queue and deletes it.
func (t *tour) useAMQP(queue string) {
	conn, err := amqp.Dial("amqp://admin:" + t.token + "@" + t.config.AMQPListener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.Confirm(false))
	require.NoError(t, ch.Qos(1, 0, false))
	temporary := queue == ""
	if temporary {
		q, err := ch.QueueDeclare("", false, true, true, false, amqp.Table{"x-expires": 60_000})
		require.NoError(t, err)
		queue = q.Name
		require.NoError(t, ch.QueueBind(queue, "key", "amq.topic", false, nil))
	}
	_, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(t, err)
	for range 2 {
		confirmation, err := ch.PublishWithDeferredConfirm("", queue, true, false, amqp.Publishing{Body: []byte("x")})
		require.NoError(t, err)
		require.True(t, confirmation.Wait())
	}
	d, found, err := ch.Get(queue, false)
	require.NoError(t, err)
	require.True(t, found)
	require.NoError(t, d.Reject(false))
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, (<-deliveries).Ack(false))
	if temporary {
		_, err = ch.QueueDelete(queue, false, false, false)
		require.NoError(t, err)
	}
	require.NoError(t, ch.Close())
}
