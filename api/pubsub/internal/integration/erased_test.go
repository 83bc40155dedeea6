package integration_test

import (
	"errors"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/pubsub"
	"leat/eventstore/domain"
)

// needsPayload refuses an empty message.
type needsPayload struct{}

func (needsPayload) Unmarshal(received pubsub.Received) (*message.Message, error) {
	if len(received.Bytes()) == 0 {
		return nil, errors.New("no payload")
	}
	return pubsub.DefaultMarshaler{}.Unmarshal(received)
}

func TestErasedMessages(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	topics := pubsub.Topics{Kind: pubsub.Streams}
	_, err := leat.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	for _, name := range []string{"ann", "eve", "bob"} {
		_, err := leat.PublishValue(t.Context(), "s", name, []byte(name))
		require.NoError(t, err)
	}
	_, err = leat.Erase(t.Context(), api.EraseRequest{RoutingKey: new("eve"), Reason: "on request"}, nil)
	require.NoError(t, err)
	reachErased := func(t *testing.T, config pubsub.SubscriberConfig) (<-chan *message.Message, func(string) int) {
		sub, logged := loggingSubscriber(t, leat, config)
		messages, err := sub.Subscribe(t.Context(), "s")
		require.NoError(t, err)
		next(t, messages).Nack() // an ordinary message comes again
		next(t, messages).Ack()
		return messages, logged
	}

	requireLast := func(t *testing.T, messages <-chan *message.Message) {
		last := next(t, messages)
		last.Ack()
		require.Equal(t, "bob", string(last.Payload))
	}

	t.Run("are skipped", func(t *testing.T) {
		messages, logged := reachErased(t, pubsub.SubscriberConfig{Topics: topics, Group: "g", Unmarshaler: needsPayload{}})
		requireLast(t, messages)
		require.Zero(t, logged("erased"))
	})
	t.Run("come once on request", func(t *testing.T) {
		messages, logged := reachErased(t, pubsub.SubscriberConfig{Topics: topics, DeliverErased: true})
		erased := next(t, messages)
		erased.Nack()
		require.Contains(t, erased.Metadata, "leat-erased")
		requireLast(t, messages)
		require.Equal(t, 1, logged("offset:1"))
	})
	t.Run("end the retries of a message", func(t *testing.T) {
		sub, _ := loggingSubscriber(t, leat, pubsub.SubscriberConfig{Topics: topics, Group: "stuck", Concurrency: 2, Partitions: 1})
		messages, err := sub.Subscribe(t.Context(), "stuck")
		require.NoError(t, err)
		var sent []domain.MessageID
		for _, payload := range []string{"poison", "bob"} {
			stored, err := leat.PublishValue(t.Context(), "stuck", "key", []byte(payload))
			require.NoError(t, err)
			sent = append(sent, stored.MessageID)
		}
		m := next(t, messages)
		_, err = leat.Erase(t.Context(), api.EraseRequest{MessageIDs: sent[:1]}, nil)
		require.NoError(t, err)
		for ; string(m.Payload) == "poison"; m = next(t, messages) {
			m.Nack()
		}
		m.Ack()
		require.Equal(t, "bob", string(m.Payload))
	})
}
