package amqp_test

import (
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

func TestTransactionIsAtomic(t *testing.T) {
	t.Parallel()
	b := start(t)
	admin := b.channel(t)
	declare(t, admin, "in", nil)
	declare(t, admin, "out", nil)
	declare(t, admin, "short", rabbit.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	publish(t, b.channel(t), "", "in", texts("job")...)
	publish(t, b.channel(t), "", "short", texts("filler")...)
	begin := func(queues ...string) *rabbit.Channel {
		ch := b.channel(t)
		require.NoError(t, ch.Tx())
		require.NoError(t, next(t, consume(t, ch, "in")).Ack(false))
		for _, queue := range queues {
			require.NoError(t, ch.Publish("", queue, true, false, rabbit.Publishing{}))
		}
		return ch
	}
	count := func(queue string) int {
		q, err := admin.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(t, err)
		return q.Messages
	}
	require.ErrorContains(t, begin("out", "short").TxCommit(), "PRECONDITION_FAILED")
	require.Zero(t, count("out"))

	ch := begin("out", "missing")
	returns := ch.NotifyReturn(make(chan rabbit.Return, 2))
	require.NoError(t, ch.TxCommit())
	require.NoError(t, ch.Close())
	require.Equal(t, "missing", (<-returns).RoutingKey)
	require.Equal(t, []int{0, 1}, []int{count("in"), count("out")})

	publish(t, b.channel(t), "", "in", texts("job")...)
	ch = begin("out")
	_, err := admin.QueueDelete("in", false, false, false)
	require.NoError(t, err)
	require.NoError(t, ch.TxCommit())
	require.Equal(t, 2, count("out"))
}
