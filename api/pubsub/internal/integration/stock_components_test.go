package integration_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/components/cqrs"
	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/components/fanin"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/components/metrics"
	"github.com/ThreeDotsLabs/watermill/components/requestreply"
	"github.com/ThreeDotsLabs/watermill/components/requeuer"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// Each component of Watermill has the same effect as on its in-memory transport.
func TestStockComponents_Long(t *testing.T) {
	t.Parallel()
	compare(t, map[string]scenario{
		"CQRS": withCQRS, "RequestReply": withRequestReply, "Metrics": withMetrics,
		"Delay": func(a *application) []string { // uses a negative delay, because only queues honor delays; see TestDelays
			delayed, err := delay.NewPublisher(a.pub, delay.PublisherConfig{
				DefaultDelayGenerator: func(delay.DefaultDelayGeneratorParams) (delay.Delay, error) { return delay.For(-time.Second), nil },
			})
			require.NoError(a.t, err)
			a.router.AddHandler("work", a.in, a.sub, a.out, delayed, message.PassthroughHandler)
			return a.expect(1, a.router, func() { a.send(a.pub, a.in, "a") })
		},
		"FanIn": func(a *application) []string {
			fan, err := fanin.NewFanIn(a.sub, a.pub, fanin.Config{SourceTopics: []string{a.in, a.in + "2"}, TargetTopic: a.out}, nil)
			require.NoError(a.t, err)
			return a.expect(2, fan, func() {
				a.send(a.pub, a.in, "a")
				a.send(a.pub, a.in+"2", "b")
			})
		},
		"FanOut": func(a *application) []string {
			fan, err := gochannel.NewFanOut(a.sub, nil)
			require.NoError(a.t, err)
			fan.AddSubscription(a.in)
			one, err := fan.Subscribe(a.t.Context(), a.in)
			require.NoError(a.t, err)
			two, err := fan.Subscribe(a.t.Context(), a.in)
			require.NoError(a.t, err)
			defer a.start(fan)()
			a.send(a.pub, a.in, "a")
			return append(a.describe(1, one), a.describe(1, two)...)
		},
		"Forwarder": func(a *application) []string {
			forward, err := forwarder.NewForwarder(a.sub, a.pub, watermill.NopLogger{}, forwarder.Config{ForwarderTopic: a.in})
			require.NoError(a.t, err)
			return a.expect(1, forward, func() {
				a.send(forwarder.NewPublisher(a.pub, forwarder.PublisherConfig{ForwarderTopic: a.in}), a.out, "a")
			})
		},
		"Requeuer": func(a *application) []string {
			_, err := requeuer.NewRequeuer(requeuer.Config{
				Subscriber: a.sub, SubscribeTopic: a.in + ".poison", Publisher: a.pub, Router: a.router,
				GeneratePublishTopic: func(p requeuer.GeneratePublishTopicParams) (string, error) {
					return p.Message.Metadata.Get(middleware.PoisonedTopicKey), nil
				},
			}, watermill.NopLogger{})
			require.NoError(a.t, err)
			return a.handle(1, "a", failing(2, "no"), a.poison(a.in+".poison"))
		},
	})
}

type (
	placeOrder  struct{ Item string }
	orderPlaced struct{ Item string }
)

// commands returns a command bus that sends commands to the handler through the application's input topic.
func (a *application) commands(handler cqrs.CommandHandler) *cqrs.CommandBus {
	bus, err := cqrs.NewCommandBusWithConfig(a.pub, cqrs.CommandBusConfig{
		Marshaler:            cqrs.JSONMarshaler{},
		GeneratePublishTopic: func(cqrs.CommandBusGeneratePublishTopicParams) (string, error) { return a.in, nil },
	})
	require.NoError(a.t, err)
	processor, err := cqrs.NewCommandProcessorWithConfig(a.router, cqrs.CommandProcessorConfig{
		Marshaler:              cqrs.JSONMarshaler{},
		GenerateSubscribeTopic: func(cqrs.CommandProcessorGenerateSubscribeTopicParams) (string, error) { return a.in, nil },
		SubscriberConstructor:  func(cqrs.CommandProcessorSubscriberConstructorParams) (message.Subscriber, error) { return a.sub, nil },
	})
	require.NoError(a.t, err)
	require.NoError(a.t, processor.AddHandlers(handler))
	return bus
}

// events returns a bus for a topic.
func (a *application) events(topic string) *cqrs.EventBus {
	bus, err := cqrs.NewEventBusWithConfig(a.pub, cqrs.EventBusConfig{
		Marshaler:            cqrs.JSONMarshaler{},
		GeneratePublishTopic: func(cqrs.GenerateEventPublishTopicParams) (string, error) { return topic, nil },
	})
	require.NoError(a.t, err)
	return bus
}

// withCQRS sends a command, and passes the resulting event through Watermill's event processor and then its event group
// processor. Each handler publishes with an already canceled context.
func withCQRS(a *application) []string {
	a.router.AddMiddleware(middleware.InstantAck)
	forward := func(topic string) func(context.Context, *orderPlaced) error {
		bus := a.events(topic)
		return func(ctx context.Context, event *orderPlaced) error {
			a.calls.Add(1)
			<-ctx.Done()
			return bus.Publish(ctx, event)
		}
	}
	placed := forward(a.in + ".single")
	bus := a.commands(cqrs.NewCommandHandler("place", func(ctx context.Context, c *placeOrder) error { return placed(ctx, (*orderPlaced)(c)) }))
	single, err := cqrs.NewEventProcessorWithConfig(a.router, cqrs.EventProcessorConfig{
		Marshaler:              cqrs.JSONMarshaler{},
		GenerateSubscribeTopic: func(cqrs.EventProcessorGenerateSubscribeTopicParams) (string, error) { return a.in + ".single", nil },
		SubscriberConstructor:  func(cqrs.EventProcessorSubscriberConstructorParams) (message.Subscriber, error) { return a.sub, nil },
	})
	require.NoError(a.t, err)
	require.NoError(a.t, single.AddHandlers(cqrs.NewEventHandler("single", forward(a.in+".group"))))
	group, err := cqrs.NewEventGroupProcessorWithConfig(a.router, cqrs.EventGroupProcessorConfig{
		Marshaler: cqrs.JSONMarshaler{},
		GenerateSubscribeTopic: func(cqrs.EventGroupProcessorGenerateSubscribeTopicParams) (string, error) {
			return a.in + ".group", nil
		},
		SubscriberConstructor: func(cqrs.EventGroupProcessorSubscriberConstructorParams) (message.Subscriber, error) {
			return a.sub, nil
		},
	})
	require.NoError(a.t, err)
	require.NoError(a.t, group.AddHandlersGroup("group", cqrs.NewGroupEventHandler(forward(a.out))))
	return a.expect(1, a.router, func() { require.NoError(a.t, bus.Send(a.t.Context(), placeOrder{"tea"})) })
}

// withRequestReply runs Watermill's request-reply component with a handler that exceeds its timeout. It returns the
// result and the error that the requester receives.
func withRequestReply(a *application) (replies []string) {
	a.router.AddMiddleware(middleware.Timeout(time.Millisecond))
	backend, err := requestreply.NewPubSubBackend(requestreply.PubSubBackendConfig{
		Publisher: a.pub, AckCommandErrors: true, ListenForReplyTimeout: new(timeout),
		SubscriberConstructor:  func(requestreply.PubSubBackendSubscribeParams) (message.Subscriber, error) { return a.sub, nil },
		GenerateSubscribeTopic: func(p requestreply.PubSubBackendSubscribeParams) (string, error) { return string(p.OperationID), nil },
		GeneratePublishTopic:   func(p requestreply.PubSubBackendPublishParams) (string, error) { return string(p.OperationID), nil },
	}, requestreply.BackendPubsubJSONMarshaler[string]{})
	require.NoError(a.t, err)
	bus := a.commands(requestreply.NewCommandHandlerWithResult("place", backend, func(ctx context.Context, c *placeOrder) (string, error) {
		a.calls.Add(1)
		<-ctx.Done()
		if c.Item == "tea" {
			return "placed", nil
		}
		return "", errors.New("no m\xfcsli" + string(make([]byte, 1<<16)))
	}))
	defer a.start(a.router)()
	for _, item := range []string{"tea", "muesli"} {
		reply, err := requestreply.SendWithReply(a.t.Context(), bus, backend, placeOrder{item})
		require.NoError(a.t, err)
		replies = append(replies, fmt.Sprintf("%s %.4q", reply.HandlerResult, fmt.Sprint(reply.Error)))
	}
	return replies
}

// withMetrics counts the calls of a handler and its publishes, by their success.
func withMetrics(a *application) []string {
	registry := prometheus.NewRegistry()
	metrics.NewPrometheusMetricsBuilder(registry, "", "").AddPrometheusRouterMetrics(a.router)
	observed := a.handle(1, "a", failing(1, "no"))
	families, err := registry.Gather()
	require.NoError(a.t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			for _, label := range m.GetLabel() {
				if label.GetName() == "success" {
					observed = append(observed, fmt.Sprint(family.GetName(), " ", label.GetValue(), " ", m.GetHistogram().GetSampleCount()))
				}
			}
		}
	}
	require.Len(a.t, observed, 4)
	return slices.Sorted(slices.Values(observed))
}
