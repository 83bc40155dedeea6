package integration_test

import (
	"errors"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/pubsub"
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
		next(t, messages).Nack() // an ordinary message gets no advice
		next(t, messages).Ack()
		return messages, logged
	}

	t.Run("are skipped on request", func(t *testing.T) {
		messages, logged := reachErased(t, pubsub.SubscriberConfig{Topics: topics, Group: "g", SkipErased: true, Unmarshaler: needsPayload{}})
		last := next(t, messages)
		last.Ack()
		require.Equal(t, "bob", string(last.Payload))
		require.Zero(t, logged("erased"))
	})
	t.Run("come again after a nack", func(t *testing.T) {
		messages, logged := reachErased(t, pubsub.SubscriberConfig{Topics: topics})
		next(t, messages).Nack()
		next(t, messages).Nack()
		erased := next(t, messages)
		erased.Ack()
		require.Contains(t, erased.Metadata, "leat-erased")
		require.Equal(t, 1, logged("SkipErased"))
		require.Equal(t, 1, logged("offset:1"))
	})
	t.Run("are named if they cannot be unmarshaled", func(t *testing.T) {
		messages, logged := reachErased(t, pubsub.SubscriberConfig{Topics: topics, Unmarshaler: needsPayload{}})
		require.Nil(t, <-messages)
		require.Equal(t, 1, logged("SkipErased"))
		require.Equal(t, 1, logged("offset:1"))
	})
}
