package amqp_test

import (
	"fmt"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/migrations/dbtest"
)

func TestHungConsumers_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)

	t.Run("without a limit", func(t *testing.T) { testHungConsumers(t, b, 0) })
	t.Run("at the limit of the channel", func(t *testing.T) { testHungConsumers(t, b, 1) })

	t.Run("a raised timeout reaches a message in flight", func(t *testing.T) {
		ch := b.channel(t)
		limit := func(ms int) {
			tenant{broker: b, t: t}.expect(204, "PUT /api/policies/%2F/raised", fmt.Sprintf(`{"pattern": "^raised$", "definition": {"consumer-timeout": %d}}`, ms))
		}
		limit(9000) // a timeout shorter than the interval of lease extensions
		declare(t, ch, "raised", nil)
		publish(t, ch, "", "raised", texts("1")...)
		next(t, consume(t, ch, "raised"))
		limit(3_600_000)
		const outcome = `select coalesce(min(e.kind::text), '') from leat.events e
			where e.channel_id = (leat_core.live_channel('raised')).id and e.kind in ('message.extended', 'message.lease_expired')`
		var kind string
		require.Eventually(t, func() bool { return pool.QueryRow(t.Context(), outcome).Scan(&kind) == nil && kind != "" }, timeout, 20*time.Millisecond)
		require.Equal(t, "message.extended", kind)
	})

	t.Run("a relieved consumer claims nothing while its window is full", func(t *testing.T) {
		ch := b.channel(t)
		require.NoError(t, ch.Qos(2, 0, false))
		declare(t, ch, "full", nil)
		publish(t, ch, "", "full", texts("1", "2")...)
		deliveries := consume(t, ch, "full")
		first, second := next(t, deliveries), next(t, deliveries)
		list, err := b.Consumers(t.Context(), client.ActivityFilter{Channel: "full"})
		require.NoError(t, err)
		_, err = b.ReleaseConsumer(t.Context(), "full", api.RelieveRequest{Consumer: list.Consumers[0].Consumer})
		require.NoError(t, err)
		releases := func() (n int) {
			const count = `select count(*) from leat.events where kind = 'message.released'`
			require.NoError(t, pool.QueryRow(t.Context(), count).Scan(&n))
			return n
		}
		before := releases()
		require.NoError(t, first.Ack(false)) // makes the consumer active again, with one free prefetch slot
		require.Equal(t, "1", string(next(t, deliveries).Body))
		for end := time.Now().Add(time.Second); time.Now().Before(end); <-time.After(50 * time.Millisecond) {
			require.LessOrEqual(t, releases(), before+1, "only the claim that was waiting takes too much")
		}
		require.NoError(t, second.Ack(false))
		require.Equal(t, "2", string(next(t, deliveries).Body))
	})
}

// testHungConsumers tests the timeouts for consumers that do not settle their messages. shared is each AMQP channel's
// global prefetch limit, or 0 for none.
func testHungConsumers(t *testing.T, b broker, shared int) {
	t.Helper()
	timed, holding := fmt.Sprint("timed", shared), fmt.Sprint("held", shared)

	t.Run("x-consumer-timeout closes the channel", func(t *testing.T) {
		conn := b.dial(t)
		ch := open(t, conn)
		require.NoError(t, ch.Qos(shared, 0, true))
		closed := ch.NotifyClose(make(chan *rabbit.Error, 1))
		declare(t, ch, timed, rabbit.Table{"x-consumer-timeout": int32(500)})
		publish(t, ch, "", timed, texts("1")...)
		next(t, consume(t, ch, timed))
		select {
		case fault := <-closed:
			require.Equal(t, rabbit.PreconditionFailed, fault.Code)
			require.Contains(t, fault.Reason, "timed out. Timeout value used: 500 ms")
		case <-time.After(timeout):
			require.Fail(t, "the channel stays open")
		}
		require.True(t, next(t, consume(t, open(t, conn), timed)).Redelivered)
	})

	t.Run("an operator cancels the consumer", func(t *testing.T) {
		ch := b.channel(t)
		require.NoError(t, ch.Qos(shared, 0, true))
		cancelled := ch.NotifyCancel(make(chan string, 1))
		declare(t, ch, holding, nil)
		publish(t, ch, "", holding, texts("1")...)
		held := next(t, consume(t, ch, holding))
		list, err := b.Consumers(t.Context(), client.ActivityFilter{Channel: holding})
		require.NoError(t, err)
		result, err := b.DisconnectConsumer(t.Context(), holding, api.RelieveRequest{Consumer: list.Consumers[0].Consumer})
		require.NoError(t, err)
		require.Equal(t, api.RelieveResult{Connections: 1, Released: 1}, result)
		select {
		case tag := <-cancelled:
			require.Equal(t, held.ConsumerTag, tag)
		case <-time.After(timeout):
			require.Fail(t, "the consumer was not cancelled")
		}
		require.Equal(t, "1", string(next(t, consume(t, b.channel(t), holding)).Body))
		require.NoError(t, held.Ack(false))
		declare(t, ch, holding, nil) // the late ack has left the channel open
	})
}
