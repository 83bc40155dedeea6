package amqp_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// requireOutcomes waits until the first deliveries of a queue's messages have ended with these kinds of event.
func requireOutcomes(t *testing.T, pool *pgxpool.Pool, queue string, want ...string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		var got []string
		assert.NoError(c, pool.QueryRow(t.Context(), `select array(
			select distinct on (id) e.kind::text from leat.events e, unnest(e.message_ids) id
			where e.channel_id = (leat_core.live_channel($1)).id and e.kind not in ('message.delivered', 'message.extended')
			order by id, e.position)`, queue).Scan(&got))
		assert.Equal(c, want, got, queue)
	}, timeout, 20*time.Millisecond)
}

// deliverThree returns the deliveries of a new queue's three messages, on a new connection. The queue's name says how
// they are received: "consume", "get", or "transaction" for a consumer on a transactional channel.
func (b broker) deliverThree(t *testing.T, queue string) (*rabbit.Channel, []rabbit.Delivery) {
	t.Helper()
	ch := b.channel(t)
	declare(t, ch, queue, nil)
	publish(t, b.channel(t), "", queue, texts("1", "2", "3")...)
	if queue == "get" {
		s := scene{ch, t}
		return ch, []rabbit.Delivery{s.get(queue), s.get(queue), s.get(queue)}
	}
	if queue == "transaction" {
		require.NoError(t, ch.Tx())
	}
	deliveries := consume(t, ch, queue)
	return ch, []rabbit.Delivery{next(t, deliveries), next(t, deliveries), next(t, deliveries)}
}

func TestSettlementsRestartExpiredLeases(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	for _, queue := range []string{"consume", "get", "transaction"} {
		ch, held := b.deliverThree(t, queue)
		_, err := pool.Exec(t.Context(), `select leat.extend($1, array(
			select r.delivery || ':' || unnest(r.ids) from leat.queue_runs r where r.channel_id = (leat_core.live_channel($1)).id), '1 microsecond')`, queue)
		require.NoError(t, err)
		require.NoError(t, held[0].Ack(false))
		require.NoError(t, held[1].Reject(false))
		require.NoError(t, held[2].Nack(false, true))
		if queue == "transaction" {
			require.NoError(t, ch.TxCommit())
		}
		requireOutcomes(t, pool, queue, "message.acked", "message.dead_lettered", "message.retried")
	}
}

func TestDeliveriesOutlastAnOutage_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil)
	pool, err := dbtest.Connect(t.Context(), server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	b := serve(t, server.URL())
	serve(t, server.URL()) // its sweeper knows nothing of the other broker's clients
	held := map[string][]rabbit.Delivery{}
	for _, queue := range []string{"consume", "get"} {
		_, held[queue] = b.deliverThree(t, queue)
	}
	ch := b.channel(t)
	declare(t, ch, "abandoned", nil)
	publish(t, ch, "", "abandoned", texts("1")...)
	_, err = pool.Exec(t.Context(), `select leat.poll('abandoned')`)
	require.NoError(t, err)

	server.Kill()
	for _, deliveries := range held {
		require.NoError(t, deliveries[0].Ack(false))
	}
	<-time.After(32 * time.Second) // longer than the leases
	require.NoError(t, server.Restart(t.Context()))

	requireOutcomes(t, pool, "abandoned", "message.lease_expired") // so the grace period is over
	for queue, deliveries := range held {
		require.NoError(t, deliveries[2].Ack(true))
		requireOutcomes(t, pool, queue, "message.acked", "message.acked", "message.acked")
	}
}
