package integration_test

import (
	"maps"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api/pubsub"
	"leat/eventstore/domain"
)

func TestCauses(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	for _, kind := range []pubsub.Kind{pubsub.Queues, pubsub.Streams} {
		topics, topic := pubsub.Topics{Kind: kind}, "steps."+kind.String()
		publisher, err := pubsub.NewPublisher(leat, pubsub.PublisherConfig{Topics: topics, AutoCause: true}, nil)
		require.NoError(t, err)
		subscriber, err := pubsub.NewSubscriber(leat, pubsub.SubscriberConfig{Topics: topics}, nil)
		require.NoError(t, err)
		messages, err := subscriber.Subscribe(t.Context(), topic)
		require.NoError(t, err)
		next := func() (*message.Message, pubsub.Received) {
			msg := <-messages
			received, _ := pubsub.FromContext(msg.Context())
			return msg, received
		}

		require.NoError(t, publisher.Publish(topic, message.NewMessage("order", nil)))
		msg, order := next()
		require.Empty(t, msg.Metadata)
		named := message.NewMessage("invoice", nil)
		named.Metadata.Set(pubsub.CausedByHeader, order.MessageID.String())
		require.NoError(t, publisher.Publish(topic, named))
		msg.Ack()

		msg, invoice := next()
		require.Equal(t, order.MessageID.String(), msg.Metadata.Get(pubsub.CausedByHeader))
		require.NotContains(t, string(invoice.Headers), "cause")
		copied := message.NewMessage("unrelated", nil)
		maps.Copy(copied.Metadata, msg.Metadata)
		require.NoError(t, publisher.Publish(topic, msg, copied))
		msg.Ack()

		msg, forwarded := next()
		require.Equal(t, []domain.MessageID{invoice.MessageID}, forwarded.CausedBy, "its context counts, not the header that it came with")
		msg.Ack()
		msg, unrelated := next()
		require.Empty(t, unrelated.CausedBy)
		msg.Ack()

		named.Metadata.Set(pubsub.CausedByHeader, "the order")
		require.ErrorContains(t, publisher.Publish(topic, named), pubsub.CausedByHeader)
		require.NoError(t, subscriber.Close())
		require.NoError(t, publisher.Close())
	}
}

func TestOrdinaryHeaderIsNoCause(t *testing.T) {
	t.Parallel()
	var received pubsub.Received
	received.Headers = []byte(`{"leat-caused-by": "17", "tenant": "shop"}`)
	msg, err := pubsub.DefaultMarshaler{}.Unmarshal(received)
	require.NoError(t, err)
	require.Equal(t, message.Metadata{"tenant": "shop"}, msg.Metadata)
}
