package integration_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/pubsub"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// afterNotFound is a transport that calls a function before it returns a 404 response.
type afterNotFound func()

func (f afterNotFound) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(request)
	if err == nil && response.StatusCode == http.StatusNotFound {
		f()
	}
	return response, err
}

// A subscriber without a number of partitions adopts that of another one, which creates the group at the same moment.
func TestGroupCreatedAtTheSameMoment(t *testing.T) {
	t.Parallel()
	broker := newBroker(t, dbtest.Borrow(t))
	leat := broker.client(t)
	topics := pubsub.Topics{Kind: pubsub.Streams, MustExist: true}
	other := subscriber(t, leat, pubsub.SubscriberConfig{Topics: topics, Group: "g", Partitions: 4})
	for topic, join := range map[string]func(*pubsub.Subscriber) error{
		"initialized": func(s *pubsub.Subscriber) error { return s.SubscribeInitialize("initialized") },
		"subscribed": func(s *pubsub.Subscriber) error {
			_, err := s.Subscribe(t.Context(), "subscribed")
			return err
		},
	} {
		require.NoError(t, publisher(t, leat, pubsub.Topics{Kind: pubsub.Streams}).Publish(topic, message.NewMessage("m", nil)))
		var created error
		overtaken, err := client.New(broker.url, client.Options{HTTP: &http.Client{
			Transport: afterNotFound(func() { created = other.SubscribeInitialize(topic) }),
		}})
		require.NoError(t, err)
		t.Cleanup(overtaken.Close)
		require.NoError(t, join(subscriber(t, overtaken, pubsub.SubscriberConfig{Topics: topics, Group: "g"})), topic)
		require.NoError(t, created)
		point, err := leat.Point(t.Context(), topic, "g")
		require.NoError(t, err)
		require.Len(t, point.Partitions, 4)
	}
}

// A subscription that cannot begin returns the reason, and logs nothing.
func TestSubscribeWithAnEndedContext(t *testing.T) {
	t.Parallel()
	logger := watermill.NewCaptureLogger()
	config := pubsub.SubscriberConfig{Topics: pubsub.Topics{Kind: pubsub.Streams, MustExist: true}, Group: "g", Partitions: 4}
	sub, err := pubsub.NewSubscriber(setup(t), config, logger)
	require.NoError(t, err)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = sub.Subscribe(ended, "s")
	require.ErrorIs(t, err, context.Canceled)
	require.Empty(t, logger.Captured())
}

// A subscriber that outlives its pruned group does not create it again.
func TestPrunedGroupStaysAway(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	for _, points := range []string{`{"stream":"s","point":"g","partitions":4,"match":{"pattern":"paid"}}`, ""} {
		file := `{"channels":{"s":{"kind":"stream"}},"points":[` + points + `]}`
		_, err := leat.ApplyConfiguration(t.Context(), []byte(file), client.ConfigurationOptions{Prune: true})
		require.NoError(t, err)
	}
	subscriber, err := pubsub.NewSubscriber(leat, pubsub.SubscriberConfig{Topics: pubsub.Topics{Kind: pubsub.Streams}, Group: "g"}, nil)
	require.NoError(t, err)
	require.ErrorContains(t, subscriber.SubscribeInitialize("s"), "leat point create s g --from 0 --partitions 4")
	_, err = subscriber.Subscribe(t.Context(), "s")
	require.ErrorContains(t, err, "was pruned")
	require.NoError(t, subscriber.Close())
}

func TestSkipEndsTheRedeliveryOfANackedMessage(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	topics := pubsub.Topics{Kind: pubsub.Streams}
	for topic, partitions := range map[string]int{"alone": 1, "shared": 4} {
		require.NoError(t, publisher(t, leat, topics).Publish(topic, message.NewMessage("poison", nil), message.NewMessage("good", nil)))
		messages := subscribe(t, leat, topic, pubsub.SubscriberConfig{Topics: topics, Group: "g", Partitions: partitions, NackDelay: time.Hour})
		next(t, messages).Nack()
		_, err := leat.SkipPoint(t.Context(), topic, "g", api.PointSkip{Offset: new(domain.Offset(0))})
		require.NoError(t, err)
		msg := next(t, messages)
		msg.Ack()
		require.Equal(t, "good", msg.UUID)
	}
}
