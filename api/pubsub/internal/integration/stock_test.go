package integration_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/sony/gobreaker"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/pubsub"
)

// application is a router on some transport. What it observes must not depend on the transport.
type application struct {
	t       *testing.T
	pub     message.Publisher
	sub     message.Subscriber
	router  *message.Router
	in, out string // input and output topics
	calls   atomic.Int64
}

// scenario sets up an application, runs it, and returns what it has observed.
type scenario func(a *application) []string

// onlyQueues lists the scenarios that run only on queues. Topic kinds differ only in acks, nacks, contexts and delays,
// which the other scenarios cover.
var onlyQueues = []string{
	"CircuitBreaker", "CorrelationID", "Deduplicator", "DeduplicatorOfPublisher", "Duplicator", "FanIn", "FanOut", "IgnoreErrors", "Metrics",
	"PoisonQueueAndLongError", "PoisonQueueWithFilter", "RandomFailAndPanic", "Recoverer", "Throttle", "Timeout",
}

// compare checks that each scenario has the same outcome on Leat as on Watermill's in-memory transport. It tests
// queues, and also streams and exchanges where the kind of topic can matter.
func compare(t *testing.T, scenarios map[string]scenario) {
	t.Helper()
	leat := setup(t)
	for _, name := range slices.Sorted(maps.Keys(scenarios)) {
		t.Run(name, func(t *testing.T) {
			memory := gochannel.NewGoChannel(gochannel.Config{}, nil)
			want := observe(t, name, scenarios[name], memory, memory)
			require.NotEmpty(t, want)
			for _, c := range []pubsub.SubscriberConfig{
				{}, {Topics: pubsub.Topics{Kind: pubsub.Streams}}, {Topics: pubsub.Topics{Kind: pubsub.Exchanges}, Group: "g"},
			} {
				if c.Topics.Kind != pubsub.Queues && slices.Contains(onlyQueues, name) {
					break
				}
				marshaler := pubsub.DefaultMarshaler{Deduplicate: c.Topics.Kind == pubsub.Exchanges}
				pub, err := pubsub.NewPublisher(leat, pubsub.PublisherConfig{Topics: c.Topics, Marshaler: marshaler}, nil)
				require.NoError(t, err)
				c.CloseTimeout = timeout
				kind := c.Topics.Kind.String()
				require.Equal(t, want, observe(t, name+"."+kind, scenarios[name], pub, subscriber(t, leat, c)), kind)
			}
		})
	}
}

func observe(t *testing.T, prefix string, run scenario, pub message.Publisher, sub message.Subscriber) []string {
	t.Helper()
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
	require.NoError(t, err)
	a := &application{t: t, pub: pub, sub: sub, router: router, in: prefix + ".in", out: prefix + ".out"}
	observed := run(a)
	require.NoError(t, errors.Join(pub.Close(), sub.Close()))
	return append(observed, fmt.Sprint(a.calls.Load(), " calls"))
}

// runner is a router, or a component that has one.
type runner interface {
	Run(ctx context.Context) error
	Running() chan struct{}
	Close() error
}

// start returns when the runner has subscribed.
func (a *application) start(r runner) (stop func()) {
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(a.t, r.Run(a.t.Context())) })
	await(a.t, r.Running())
	return func() {
		require.NoError(a.t, r.Close())
		running.Wait()
	}
}

func (a *application) send(pub message.Publisher, topic string, payloads ...string) {
	for i, payload := range payloads {
		msg := message.NewMessage(fmt.Sprint(payload, i), []byte(payload))
		middleware.SetCorrelationID("order-4711", msg)
		require.NoError(a.t, pub.Publish(topic, msg))
	}
}

// expect starts r, calls send, and returns a text summary of each of the first n messages on the output topic.
func (a *application) expect(n int, r runner, send func()) []string {
	messages, err := a.sub.Subscribe(a.t.Context(), a.out)
	require.NoError(a.t, err)
	defer a.start(r)()
	send()
	return a.describe(n, messages)
}

func (a *application) describe(n int, messages <-chan *message.Message) (list []string) {
	for range n {
		msg := next(a.t, messages)
		metadata := maps.Clone(msg.Metadata)
		for _, key := range []string{middleware.PoisonedTopicKey, middleware.PoisonedSubscriberKey, delay.DelayedUntilKey} {
			delete(metadata, key)
		}
		for key, value := range metadata {
			metadata[key] = value[:min(len(value), 32)] // cut off any stack trace
		}
		list = append(list, fmt.Sprintf("%q %q", msg.Payload, metadata))
		msg.Ack()
	}
	return slices.Sorted(slices.Values(list))
}

// handle publishes the space-separated payloads to the input topic, runs them through the handler and middleware, and
// returns a summary of the first n messages on the output topic.
func (a *application) handle(n int, payloads string, handler message.HandlerFunc, all ...message.HandlerMiddleware) []string {
	a.router.AddHandler("work", a.in, a.sub, a.out, a.pub, func(msg *message.Message) ([]*message.Message, error) {
		a.calls.Add(1)
		return handler(msg)
	}).AddMiddleware(all...)
	return a.expect(n, a.router, func() { a.send(a.pub, a.in, strings.Fields(payloads)...) })
}

func (a *application) poison(topic string) message.HandlerMiddleware {
	poison, err := middleware.PoisonQueue(a.pub, topic)
	require.NoError(a.t, err)
	return poison
}

// failing returns a handler that fails n times, and then passes its message on.
func failing(n int64, text string) message.HandlerFunc {
	var calls atomic.Int64
	return func(msg *message.Message) ([]*message.Message, error) {
		if calls.Add(1) <= n {
			return nil, errors.New(text)
		}
		return message.PassthroughHandler(msg)
	}
}

// outlasting returns a handler that calls another one after the context of the message has ended.
func outlasting(handler message.HandlerFunc) message.HandlerFunc {
	return func(msg *message.Message) ([]*message.Message, error) {
		<-msg.Context().Done()
		return handler(msg)
	}
}

// keys stores the keys seen by Watermill's Deduplicator. It replaces the default repository, which leaks a goroutine.
type keys struct{ sync.Map }

func (k *keys) IsDuplicate(_ context.Context, key string) (bool, error) {
	_, seen := k.LoadOrStore(key, true)
	return seen, nil
}

// Each middleware of Watermill has the same effect as on its in-memory transport.
func TestStockMiddleware_Long(t *testing.T) {
	t.Parallel()
	const always = 1 << 30
	pass := message.PassthroughHandler
	compare(t, map[string]scenario{
		"CircuitBreaker": func(a *application) []string {
			breaker := middleware.NewCircuitBreaker(gobreaker.Settings{ReadyToTrip: func(gobreaker.Counts) bool { return true }, Timeout: time.Millisecond})
			return a.handle(1, "a", failing(2, "no"), breaker.Middleware)
		},
		"CorrelationID": func(a *application) []string {
			return a.handle(1, "a", func(*message.Message) ([]*message.Message, error) {
				return []*message.Message{message.NewMessage("b", nil)}, nil
			}, middleware.CorrelationID)
		},
		"Deduplicator": func(a *application) []string {
			return a.handle(2, "a a b", pass, (&middleware.Deduplicator{Repository: new(keys)}).Middleware)
		},
		"DeduplicatorOfPublisher": func(a *application) []string {
			a.router.AddPublisherDecorators((&middleware.Deduplicator{Repository: new(keys)}).PublisherDecorator())
			return a.handle(1, "a", func(msg *message.Message) ([]*message.Message, error) { return []*message.Message{msg, msg}, nil })
		},
		"DelayOnError": func(a *application) []string {
			backoff := middleware.DelayOnError{InitialInterval: 20 * time.Millisecond, MaxInterval: time.Second, Multiplier: 2}
			return a.handle(1, "a", failing(always, "no"), a.poison(a.out), backoff.Middleware)
		},
		"Duplicator": func(a *application) []string { return a.handle(2, "a", pass, middleware.Duplicator) },
		"IgnoreErrors": func(a *application) []string {
			ignored := errors.New("no")
			return a.handle(1, "a", func(msg *message.Message) ([]*message.Message, error) {
				return []*message.Message{msg}, ignored
			}, middleware.NewIgnoreErrors([]error{ignored}).Middleware)
		},
		"InstantAck": func(a *application) []string { return a.handle(1, "a", outlasting(pass), middleware.InstantAck) },
		"InstantAckAndPoisonQueue": func(a *application) []string {
			return a.handle(1, "a", outlasting(failing(always, "no")), middleware.InstantAck, a.poison(a.out))
		},
		"PoisonQueueAndBytes": func(a *application) []string {
			return a.handle(1, "a", failing(always, "unknown customer M\xfcller\x00"), a.poison(a.out))
		},
		"PoisonQueueAndLongError": func(a *application) []string {
			return a.handle(1, "a", failing(always, strings.Repeat("\x00<", 1<<16)), a.poison(a.out))
		},
		"PoisonQueueWithFilter": func(a *application) []string {
			poison, err := middleware.PoisonQueueWithFilter(a.pub, a.out, func(error) bool { return a.calls.Load() == 2 })
			require.NoError(a.t, err)
			return a.handle(1, "a", failing(always, "no"), poison)
		},
		"RandomFailAndPanic": func(a *application) []string {
			return a.handle(2, "a b", pass, middleware.RandomFail(0.1), middleware.RandomPanic(0.1))
		},
		"Recoverer": func(a *application) []string {
			return a.handle(1, "a", func(*message.Message) ([]*message.Message, error) { panic("no") }, a.poison(a.out), middleware.Recoverer)
		},
		"Retry": func(a *application) []string {
			retry := middleware.Retry{MaxRetries: 1, InitialInterval: time.Millisecond, ResetContextOnRetry: true}
			return a.handle(1, "a", failing(3, "no"), retry.Middleware, middleware.Timeout(timeout))
		},
		"Throttle": func(a *application) []string {
			return a.handle(2, "a b", pass, middleware.NewThrottle(1, time.Millisecond).Middleware)
		},
		"Timeout": func(a *application) []string { return a.handle(1, "a", pass, middleware.Timeout(timeout)) },
		"TimeoutAndPoisonQueue": func(a *application) []string {
			return a.handle(1, "a", outlasting(failing(always, "too late")), a.poison(a.out), middleware.Timeout(time.Millisecond))
		},
	})
}

// A message's canceled context aborts Publish, unless it is the context of a received message. That includes messages
// that a router received from another transport.
func TestContextOfPublish(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	pub, messages := publisher(t, leat, pubsub.Topics{}), subscribe(t, leat, "q", pubsub.SubscriberConfig{})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, pub.Publish("q", message.NewMessageWithContext(ended, "0", nil)), context.Canceled)

	memory := gochannel.NewGoChannel(gochannel.Config{}, nil)
	router, err := message.NewRouter(message.RouterConfig{}, watermill.NopLogger{})
	require.NoError(t, err)
	router.AddHandler("bridge", "in", memory, "q", pub, outlasting(message.PassthroughHandler)).AddMiddleware(middleware.InstantAck)
	a := &application{t: t}
	defer a.start(router)()
	a.send(memory, "in", "a")
	got := next(t, messages)
	require.Equal(t, "a0", got.UUID)

	got.Ack()
	await(t, got.Context().Done())
	require.NoError(t, pub.Publish("later", got), "without a router")
}
