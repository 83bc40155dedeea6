package amqp_test

import (
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// Transactions count against the budgets of the connection and of the broker, until they end in any way.
func TestTransactionsAreBounded_Long(t *testing.T) {
	t.Parallel()
	b := start(t)
	body := make([]byte, 10<<20)
	// send returns why the broker closed the channel, or nil.
	send := func(ch *rabbit.Channel, messages int) *rabbit.Error {
		closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
		require.NoError(t, ch.Tx())
		for range messages {
			_ = ch.Publish("", "nowhere", false, false, rabbit.Publishing{Body: body}) // a failure surfaces in the Qos call below
		}
		if ch.Qos(1, 0, false) == nil {
			return nil
		}
		return <-closed
	}
	conn := b.dial(t)
	require.ErrorContains(t, send(open(t, conn), 5), "per connection")
	ch := open(t, conn)
	for _, end := range []func() error{ch.TxRollback, ch.TxCommit, ch.Close} {
		require.Nil(t, send(ch, 3))
		require.NoError(t, end())
	}

	require.Nil(t, send(open(t, conn), 4))
	require.Equal(t, rabbit.ContentTooLarge, send(b.channel(t), 4).Code, "two holders do not wait for each other")
	require.Nil(t, send(b.channel(t), 3))

	other := b.channel(t)
	declare(t, other, "q", nil)
	publish(t, other, "", "q", rabbit.Publishing{Body: body[:1<<20]})

	waiting := b.dial(t)
	blocked := waiting.NotifyBlocked(make(chan rabbit.Blocking, 2))
	large, sent := open(t, waiting), make(chan error)
	go func() { sent <- large.Publish("", "nowhere", false, false, rabbit.Publishing{Body: body}) }()
	require.True(t, (<-blocked).Active)
	require.NoError(t, conn.Close())
	require.False(t, (<-blocked).Active)
	require.NoError(t, <-sent)
}
