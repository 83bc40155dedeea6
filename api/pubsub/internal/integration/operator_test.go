package integration_test

import (
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/handled"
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

func TestAPausedQueueGetsBackWhatWasNotReadFromTheChannel(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	_, err := leat.DeclareChannel(t.Context(), "q", api.ChannelSpec{Policy: api.PolicyPatch{Lease: new(api.Duration(time.Hour))}})
	require.NoError(t, err)
	pause := func(reason string) {
		_, err := leat.AlterChannel(t.Context(), "q", api.ChannelPatch{Policy: api.PolicyPatch{Paused: &reason}})
		require.NoError(t, err)
	}
	topics := pubsub.Topics{MustExist: true}
	require.NoError(t, publisher(t, leat, topics).Publish("q", message.NewMessage("1", nil), message.NewMessage("2", nil), message.NewMessage("3", nil)))
	messages := subscribe(t, leat, "q", pubsub.SubscriberConfig{Topics: topics, Concurrency: 2})
	running := next(t, messages)

	pause("under repair")
	require.Eventually(t, func() bool {
		q, err := leat.Channel(t.Context(), "q")
		return err == nil && q.Counts.Ready == 2
	}, timeout, 10*time.Millisecond)
	require.NoError(t, running.Context().Err())
	running.Ack()

	pause("")
	seen := []string{running.UUID}
	for range 2 {
		msg := next(t, messages)
		received, _ := pubsub.FromContext(msg.Context())
		require.Equal(t, 1, received.Attempt)
		msg.Ack()
		seen = append(seen, msg.UUID)
	}
	require.ElementsMatch(t, []string{"1", "2", "3"}, seen)
}

func TestAPausedGroupDeliversNothing(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	topics := pubsub.Topics{Kind: pubsub.Streams}
	for want, settle := range map[string]func(*message.Message) bool{"first": (*message.Message).Nack, "second": (*message.Message).Ack} {
		topic := "before-" + want
		require.NoError(t, publisher(t, leat, topics).Publish(topic, message.NewMessage("first", nil), message.NewMessage("second", nil)))
		messages := subscribe(t, leat, topic, pubsub.SubscriberConfig{Topics: topics, Group: "g", NackDelay: time.Nanosecond})
		running := next(t, messages)
		_, err := leat.AlterPoint(t.Context(), topic, "g", api.PointPatch{Paused: new("under repair")})
		require.NoError(t, err)
		await(t, handled.StreamBatchIn(running.Context()).Paused())
		settle(running)
		select {
		case msg := <-messages:
			t.Fatalf("the message %s came during the pause", msg.UUID)
		case <-time.After(100 * time.Millisecond):
		}

		_, err = leat.AlterPoint(t.Context(), topic, "g", api.PointPatch{Paused: new("")})
		require.NoError(t, err)
		msg := next(t, messages)
		msg.Ack()
		require.Equal(t, want, msg.UUID)
	}
}
