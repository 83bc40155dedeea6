package pubsub_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/pubsub"
)

// service is a router with one handler.
type service struct {
	cancel     context.CancelFunc
	router     *message.Router
	handler    *message.Handler
	subscriber *pubsub.Subscriber
}

func TestStopCountsNoAttempt(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	for way, stop := range map[string]func(service){
		"context":    func(s service) { s.cancel() },
		"router":     func(s service) { assert.NoError(t, s.router.Close()) },
		"handler":    func(s service) { s.handler.Stop() },
		"subscriber": func(s service) { assert.NoError(t, s.subscriber.Close()) },
	} {
		for _, config := range []pubsub.SubscriberConfig{{}, {Topics: pubsub.Topics{Kind: pubsub.Streams}, Group: "g"}} {
			topic := way + "-" + config.Topics.Kind.String()
			config.CloseTimeout = timeout
			require.NoError(t, publisher(t, leat, config.Topics).Publish(topic, message.NewMessage("job", nil)))

			router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			s := service{cancel: cancel, router: router, subscriber: subscriber(t, leat, config)}
			idle, err := s.subscriber.Subscribe(t.Context(), topic+"-idle")
			require.NoError(t, err)
			var stopping sync.WaitGroup
			calls := 0
			s.handler = router.AddConsumerHandler("work", topic, s.subscriber, func(msg *message.Message) error {
				if calls++; calls == 1 {
					return errors.New("a real failure")
				}
				stopping.Go(func() { stop(s) })
				select {
				case <-msg.Context().Done():
				case <-idle: // the subscriber's Close does not cancel the message's context at once
				}
				return context.Canceled
			})
			require.NoError(t, router.Run(ctx))
			stopping.Wait()
			cancel()

			again := next(t, subscribe(t, leat, topic, config))
			require.Equal(t, 2, calls, topic)
			if received, _ := pubsub.FromContext(again.Context()); config.Topics.Kind == pubsub.Queues {
				require.Equal(t, 2, received.Attempt, topic)
			}
			again.Ack()
		}
	}
}
