package integration_test

import (
	"fmt"
	"testing"

	wsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/pubsub"
	"leat/migrations/dbtest"
)

// An application publishes with Watermill's SQL publisher in its own transaction. A relay
// brings the message unchanged to Watermill's subscribers.
func TestRelayOfWatermillSQL(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	topics := pubsub.Topics{Kind: pubsub.Streams}
	messages := subscribe(t, leat, "orders", pubsub.SubscriberConfig{Topics: topics})
	bytes := wsql.DefaultPostgreSQLSchema{GeneratePayloadType: func(string) string { return "bytea" }}
	for topic, schema := range map[string]wsql.DefaultPostgreSQLSchema{"json": {}, "by-tes": bytes} {
		initial, err := wsql.NewPublisher(wsql.BeginnerFromPgx(pool), wsql.PublisherConfig{SchemaAdapter: schema, AutoInitializeSchema: true}, nil)
		require.NoError(t, err)
		sent := message.NewMessage("0 of "+topic, []byte(`{"n" : 0}`))
		sent.Metadata.Set("name", "välue")
		require.NoError(t, initial.Publish(topic, sent))
		_, err = leat.DeclareRelay(t.Context(), topic, api.RelaySpec{Topic: topic, Channel: "orders", Every: api.Duration(10e6)})
		require.NoError(t, err)
		got := next(t, messages)
		require.True(t, sent.Equals(got), "%v", got)
		got.Ack()

		for n := 1; n <= 3; n++ {
			tx, err := pool.Begin(t.Context())
			require.NoError(t, err)
			pub, err := wsql.NewPublisher(wsql.TxFromPgx(tx), wsql.PublisherConfig{SchemaAdapter: schema}, nil)
			require.NoError(t, err)
			require.NoError(t, pub.Publish(topic, message.NewMessage(fmt.Sprint(n), []byte("1"))))
			if n == 2 {
				require.NoError(t, tx.Rollback(t.Context()))
				continue
			}
			require.NoError(t, tx.Commit(t.Context()))
		}
		for _, want := range []string{"1", "3"} {
			got := next(t, messages)
			require.Equal(t, want, got.UUID)
			got.Ack()
		}
		relay, err := leat.Relay(t.Context(), topic)
		require.NoError(t, err)
		require.EqualValues(t, 3, relay.Moved)
	}
}

// A relay replaces Watermill's SQL subscriber, which has handled the first of three rows.
func TestRelayOnAnExistingOutbox(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	messages := subscribe(t, leat, "orders", pubsub.SubscriberConfig{Topics: pubsub.Topics{Kind: pubsub.Streams}})
	db, schema := wsql.BeginnerFromPgx(pool), wsql.DefaultPostgreSQLSchema{SubscribeBatchSize: 1}
	pub, err := wsql.NewPublisher(db, wsql.PublisherConfig{SchemaAdapter: schema, AutoInitializeSchema: true}, nil)
	require.NoError(t, err)
	spec := api.RelaySpec{Topic: "Shop.orders", Channel: "orders", Every: api.Duration(10e6), From: "acked"}
	for _, id := range []string{"1", "2", "3"} {
		require.NoError(t, pub.Publish(spec.Topic, message.NewMessage(id, []byte(id))))
	}
	_, err = leat.DeclareRelay(t.Context(), "shop", spec)
	require.ErrorContains(t, err, "no table watermill_offsets_")

	sub, err := wsql.NewSubscriber(db, wsql.SubscriberConfig{SchemaAdapter: schema, OffsetsAdapter: wsql.DefaultPostgreSQLOffsetsAdapter{}, InitializeSchema: true}, nil)
	require.NoError(t, err)
	rows, err := sub.Subscribe(t.Context(), spec.Topic)
	require.NoError(t, err)
	next(t, rows).Ack()
	next(t, rows) // the ack has committed
	require.NoError(t, sub.Close())
	_, err = pool.Exec(t.Context(), `insert into "watermill_offsets_Shop.orders" values ('a faster group', 3, pg_current_xact_id())`)
	require.NoError(t, err)

	_, err = leat.DeclareRelay(t.Context(), "shop", spec)
	require.NoError(t, err)
	require.NoError(t, pub.Publish(spec.Topic, message.NewMessage("4", []byte("4"))))
	for _, want := range []string{"2", "3", "4"} {
		got := next(t, messages)
		require.Equal(t, want, got.UUID)
		got.Ack()
	}

	spec.From = ""
	_, err = leat.DeclareRelay(t.Context(), "shop", spec)
	require.NoError(t, err, "an existing relay needs no start")
	_, err = leat.DeclareRelay(t.Context(), "again", spec)
	require.ErrorContains(t, err, "--from acked")
	require.ErrorContains(t, err, "--from earliest")
	spec.From = "earliest"
	_, err = leat.DeclareRelay(t.Context(), "again", spec)
	require.NoError(t, err)
	require.Equal(t, "1", next(t, messages).UUID)
}
