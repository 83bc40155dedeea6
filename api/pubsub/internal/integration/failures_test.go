package integration_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/pubsub"
	"leat/migrations/dbtest"
)

// loggingSubscriber returns a subscriber, and a function that counts the lines of its log that contain a text.
func loggingSubscriber(t *testing.T, leat *client.Client, config pubsub.SubscriberConfig) (*pubsub.Subscriber, func(string) int) {
	t.Helper()
	logger := watermill.NewCaptureLogger()
	sub, err := pubsub.NewSubscriber(leat, config, logger)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, sub.Close()) })
	return sub, func(text string) int { return strings.Count(fmt.Sprint(logger.Captured()), text) }
}

func TestRecordErrors(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	policy := api.PolicyPatch{MaxDeliveries: new(2), Retry: api.RetryPatch{BaseDelay: new(api.Duration(time.Millisecond))}}
	_, err := leat.DeclareChannel(t.Context(), "q", api.ChannelSpec{Policy: policy})
	require.NoError(t, err)
	expired := errors.New("card expired")
	snoozed := false
	recovered := func(msg *message.Message) error {
		_, err := middleware.Recoverer(func(*message.Message) ([]*message.Message, error) { panic("caught") })(msg)
		return err
	}
	// The keys are the expected detail, class and attempts.
	handlers := map[string]message.NoPublishHandlerFunc{
		"card expired,,2":       func(*message.Message) error { return expired },
		"card expired,card,1":   func(*message.Message) error { return client.DeadLetter(client.WithClass("card", expired)) },
		"stop,,2":               func(*message.Message) error { return client.ErrStop },
		"panic: bug,panic,2":    func(*message.Message) error { panic("bug") },
		"panic: caught,panic,2": recovered,
		"panic: caught,panic,1": func(msg *message.Message) error { return client.DeadLetter(recovered(msg)) },
		"panic: caught,own,2":   func(msg *message.Message) error { return errors.Join(expired, client.WithClass("own", recovered(msg))) },
		"nacked,,2": func(msg *message.Message) error {
			msg.Nack()
			return nil
		},
		"after a snooze,,1": func(*message.Message) error {
			if snoozed {
				return client.DeadLetter(errors.New("after a snooze"))
			}
			snoozed = true
			return client.Snooze(time.Millisecond)
		},
	}
	pub := publisher(t, leat, pubsub.Topics{})
	for want := range handlers {
		require.NoError(t, pub.Publish("q", message.NewMessage(want, []byte(want))))
	}

	sub, logged := loggingSubscriber(t, leat, pubsub.SubscriberConfig{})
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
	require.NoError(t, err)
	router.AddMiddleware(pubsub.RecordErrors)
	router.AddConsumerHandler("charge", "q", sub, func(msg *message.Message) error { return handlers[msg.UUID](msg) })
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	running.Go(func() { assert.NoError(t, router.Run(ctx)) })

	require.EventuallyWithT(t, func(t *assert.CollectT) {
		page, err := leat.DeadLetters(ctx, "q", client.DeadLettersFilter{})
		require.NoError(t, err)
		require.Len(t, page.DeadLetters, len(handlers))
		for _, letter := range page.DeadLetters {
			assert.Equal(t, string(letter.Bytes()), fmt.Sprintf("%s,%s,%d", letter.Detail, letter.ErrorClass, letter.Attempts))
		}
	}, timeout, 20*time.Millisecond)
	var hasStack bool
	require.NoError(t, pool.QueryRow(ctx, `select bool_or(data::text like '%failures_test.go%') from leat.events`).Scan(&hasStack))
	assert.True(t, hasStack)
	require.NoError(t, pool.QueryRow(ctx, `select bool_or(data::text like '%middleware/recoverer.go%') from leat.events`).Scan(&hasStack))
	assert.True(t, hasStack, "behind Recoverer")
	assert.Zero(t, logged("card expired"), "only the router logs failures")
}

func TestRecordErrorsIgnoresOtherTransports(t *testing.T) {
	t.Parallel()
	msg := message.NewMessage("1", nil)
	produced, err := pubsub.RecordErrors(message.PassthroughHandler)(msg)
	require.NoError(t, err)
	require.Equal(t, []*message.Message{msg}, produced)
}

func TestLostAckIsLogged(t *testing.T) {
	t.Parallel()
	b := newBroker(t, dbtest.Borrow(t))
	leat := b.client(t)
	require.NoError(t, publisher(t, leat, pubsub.Topics{}).Publish("q", message.NewMessage("1", nil)))
	sub, logged := loggingSubscriber(t, leat, pubsub.SubscriberConfig{})
	messages, err := sub.Subscribe(t.Context(), "q")
	require.NoError(t, err)
	msg := next(t, messages)
	b.stop()
	msg.Ack()
	require.NoError(t, sub.Close())
	require.Equal(t, 1, logged("handled, but not settled"))
}

func TestStreamBackoff(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	config := pubsub.SubscriberConfig{Topics: pubsub.Topics{Kind: pubsub.Streams}, NackDelay: time.Microsecond}
	require.NoError(t, publisher(t, leat, config.Topics).Publish("s", message.NewMessage("1", nil), message.NewMessage("2", nil)))
	for limit, advice := range map[time.Duration]int{0: 1, 4 * time.Millisecond: 0} {
		config.MaxNackDelay = limit
		sub, logged := loggingSubscriber(t, leat, config)
		messages, err := sub.Subscribe(t.Context(), "s")
		require.NoError(t, err)
		for range 2 {
			began := time.Now()
			for range 30 { // without a limit, the delay would outgrow the timeout
				next(t, messages).Nack()
			}
			next(t, messages).Ack()
			require.GreaterOrEqual(t, time.Since(began), 18*limit, "the delay reaches its limit after 12 nacks")
		}
		require.NoError(t, sub.Close())
		require.Equal(t, advice, logged("MaxNackDelay"))
	}

	_, err := pubsub.NewSubscriber(leat, pubsub.SubscriberConfig{MaxNackDelay: 5}, nil)
	require.ErrorContains(t, err, "MaxNackDelay (5ns) must be at least NackDelay (10ms)")
}
