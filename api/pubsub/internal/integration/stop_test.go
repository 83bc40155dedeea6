package integration_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/pubsub"
)

// service is a router with one handler.
type service struct {
	cancel  context.CancelFunc
	router  *message.Router
	handler *message.Handler
}

func attemptOf(t *testing.T, msg *message.Message) int {
	t.Helper()
	received, ok := pubsub.FromContext(msg.Context())
	require.True(t, ok)
	return received.Attempt
}

func TestStopCountsNoAttempt(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	config := pubsub.SubscriberConfig{CloseTimeout: timeout}
	for topic, stop := range map[string]func(service){
		"context": func(s service) { s.cancel() },
		"router":  func(s service) { assert.NoError(t, s.router.Close()) },
		"handler": func(s service) { s.handler.Stop() },
	} {
		require.NoError(t, publisher(t, leat, config.Topics).Publish(topic, message.NewMessage("job", nil)))
		router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		s := service{cancel: cancel, router: router}
		var stopping sync.WaitGroup
		calls := 0
		s.handler = router.AddConsumerHandler("work", topic, subscriber(t, leat, config), func(msg *message.Message) error {
			if calls++; calls == 1 {
				return errors.New("a real failure")
			}
			stopping.Go(func() { stop(s) })
			<-msg.Context().Done()
			return context.Canceled
		})
		require.NoError(t, router.Run(ctx))
		stopping.Wait()
		cancel()

		again := next(t, subscribe(t, leat, topic, config))
		require.Equal(t, 2, attemptOf(t, again), topic)
		again.Ack()
	}
}

// Close alone does not cancel a message's context, so a nack is still the handler's own failure.
func TestNackDuringCloseCounts(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	config := pubsub.SubscriberConfig{CloseTimeout: timeout}
	require.NoError(t, publisher(t, leat, config.Topics).Publish("jobs", message.NewMessage("job", nil)))
	sub := subscriber(t, leat, config)
	idle, err := sub.Subscribe(t.Context(), "idle")
	require.NoError(t, err)
	jobs, err := sub.Subscribe(t.Context(), "jobs")
	require.NoError(t, err)
	job := next(t, jobs)

	var closing sync.WaitGroup
	closing.Go(func() { assert.NoError(t, sub.Close()) })
	<-idle // it ends as soon as Close has begun
	job.Nack()
	closing.Wait()

	again := next(t, subscribe(t, leat, "jobs", config))
	require.Equal(t, 2, attemptOf(t, again))
	again.Ack()
}

func TestStopDoesNotWaitForNackDelay(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	config := pubsub.SubscriberConfig{Topics: pubsub.Topics{Kind: pubsub.Streams}, Group: "g", NackDelay: time.Hour, CloseTimeout: time.Hour}
	require.NoError(t, publisher(t, leat, config.Topics).Publish("news", message.NewMessage("first", nil)))
	sub := subscriber(t, leat, config)
	news, err := sub.Subscribe(t.Context(), "news")
	require.NoError(t, err)
	next(t, news).Nack()
	require.NoError(t, sub.Close())

	again := next(t, subscribe(t, leat, "news", config))
	require.Equal(t, "first", again.UUID)
	again.Ack()
}

func TestNoMessageAfterCancel(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	for topic, config := range map[string]pubsub.SubscriberConfig{"q": {}, "s": {Topics: pubsub.Topics{Kind: pubsub.Streams}, Group: "g"}} {
		require.NoError(t, publisher(t, leat, config.Topics).Publish(topic, message.NewMessage("1", nil), message.NewMessage("2", nil)))
		for _, want := range []string{"1", "2"} {
			ctx, cancel := context.WithCancel(t.Context())
			messages, err := subscriber(t, leat, config).Subscribe(ctx, topic)
			require.NoError(t, err)
			msg := next(t, messages)
			cancel()
			msg.Ack()
			require.Equal(t, want, msg.UUID)
			require.LessOrEqual(t, attemptOf(t, msg), 1)
			require.Nil(t, <-messages)
		}
	}
}
