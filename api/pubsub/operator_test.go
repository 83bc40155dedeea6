package pubsub_test

import (
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/pubsub"
)

func TestAClosingSubscriberReleasesWhatItHasNotDelivered(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	_, err := leat.DeclareChannel(t.Context(), "q", api.ChannelSpec{Policy: api.PolicyPatch{Lease: new(api.Duration(time.Hour))}})
	require.NoError(t, err)
	topics := pubsub.Topics{MustExist: true}
	require.NoError(t, publisher(t, leat, topics).Publish("q", message.NewMessage("running", nil), message.NewMessage("prefetched", nil)))
	old := subscriber(t, leat, pubsub.SubscriberConfig{Topics: topics, CloseTimeout: time.Hour})
	messages, err := old.Subscribe(t.Context(), "q")
	require.NoError(t, err)
	running := next(t, messages)
	defer running.Ack()
	go old.Close()

	released := next(t, subscribe(t, leat, "q", pubsub.SubscriberConfig{Topics: topics}))
	released.Ack()
	require.Equal(t, "prefetched", released.UUID)
}
