package amqp_test

import (
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// With a large prefetch, acks are held back for batching. They are stored even if no more arrive.
func TestBatchedAcksAreStored(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	held := func(queue string) (n int, err error) {
		err = pool.QueryRow(t.Context(), `select coalesce(sum(cardinality(r.ids)), 0)
			from leat.queue_runs r join leat.channels c on c.id = r.channel_id where c.name = $1`, queue).Scan(&n)
		return n, err
	}
	ackTwoOfThree := func(t *testing.T, conn *rabbit.Connection, queue string) *rabbit.Channel {
		t.Helper()
		ch := open(t, conn)
		declare(t, ch, queue, nil)
		publish(t, ch, "", queue, texts("1", "2", "3")...)
		require.NoError(t, ch.Qos(100, 0, false))
		deliveries := consume(t, ch, queue)
		first, _, third := next(t, deliveries), next(t, deliveries), next(t, deliveries)
		require.NoError(t, first.Ack(false))
		require.NoError(t, third.Ack(false))
		return ch
	}
	requireSecondLeft := func(t *testing.T, queue string) {
		t.Helper()
		require.Equal(t, "2", string(next(t, consume(t, b.channel(t), queue)).Body))
		n, err := held(queue)
		require.NoError(t, err)
		require.Equal(t, 1, n)
	}

	t.Run("without further traffic", func(t *testing.T) {
		ackTwoOfThree(t, b.dial(t), "idle")
		require.Eventually(t, func() bool { n, err := held("idle"); return err == nil && n == 1 }, timeout, 10*time.Millisecond)
	})
	t.Run("when the channel closes", func(t *testing.T) {
		require.NoError(t, ackTwoOfThree(t, b.dial(t), "channel").Close())
		requireSecondLeft(t, "channel")
	})
	t.Run("when the connection closes", func(t *testing.T) {
		conn := b.dial(t)
		ackTwoOfThree(t, conn, "connection")
		require.NoError(t, conn.Close())
		requireSecondLeft(t, "connection")
	})
}
