package pubsub

import (
	"context"
	"errors"
	"fmt"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Kind is the kind of channel that a topic uses.
type Kind int

const (
	// Queues uses a queue for each topic. All its subscribers share the messages.
	Queues Kind = iota
	// Exchanges uses a fanout exchange for each topic, and a queue for each consumer group.
	// The queue gets all messages that are published after its declaration.
	Exchanges
	// Streams uses a stream for each topic, and a replication point for each consumer
	// group. A subscriber without a group reads all messages.
	Streams
)

// String returns the name of the kind.
func (k Kind) String() string {
	switch k {
	case Queues:
		return spec.Queue
	case Exchanges:
		return spec.Exchange
	case Streams:
		return spec.Stream
	default:
		return fmt.Sprintf("Kind(%d)", int(k))
	}
}

// Topics describes how topics use channels, and how missing channels are declared.
// Publishers and subscribers of a topic need the same Topics. Existing channels keep their
// settings.
type Topics struct {
	// Kind is the kind of channel. Default: Queues.
	Kind Kind
	// MustExist returns an error if a channel or link is missing. By default, the first use
	// declares it.
	MustExist bool
	// FIFO declares queues that keep the order of each routing key, also with several
	// subscribers. Default: false.
	FIFO bool
	// Policy is the policy of declared queues or streams. The server's defaults apply, with
	// two exceptions for queues: maxDeliveries is 1,000, and the delay of a nacked message
	// grows from 10 ms to 5 s.
	Policy api.PolicyPatch
	// GroupQueue returns the name of the queue for a group of an exchange. Default:
	// topic.group.
	GroupQueue func(topic, group string) string
}

func (t Topics) check() error {
	if t.Kind < Queues || t.Kind > Streams {
		return fmt.Errorf("topics: there is no kind %v", t.Kind)
	}
	if t.FIFO && t.Kind == Streams {
		return errors.New("topics: a stream has no mode, it always keeps the order")
	}
	return nil
}

func (t Topics) groupQueueName(topic, group string) string {
	if t.GroupQueue != nil {
		return t.GroupQueue(topic, group)
	}
	return topic + "." + group
}

// topicSpec returns the declaration for a missing topic.
func (t Topics) topicSpec() api.ChannelSpec {
	switch t.Kind {
	case Exchanges:
		return api.ChannelSpec{Kind: spec.Exchange, Type: spec.Fanout}
	case Streams:
		return api.ChannelSpec{Kind: spec.Stream, Policy: t.Policy}
	default:
		return t.queueSpec()
	}
}

// maxDeliveries, baseRetryDelay and maxRetryDelay are the default retry policy of declared queues. They allow many quick retries,
// because Watermill may nack a message any number of times and expects immediate redelivery.
const (
	maxDeliveries  = 1000
	baseRetryDelay = api.Duration(10 * time.Millisecond)
	maxRetryDelay  = api.Duration(5 * time.Second)
)

func (t Topics) queueSpec() api.ChannelSpec {
	declared := api.ChannelSpec{Kind: spec.Queue, Policy: t.Policy}
	if t.FIFO {
		declared.Mode = spec.FIFO
	}
	if declared.Policy.MaxDeliveries == nil {
		declared.Policy.MaxDeliveries = new(maxDeliveries)
	}
	if declared.Policy.Retry.BaseDelay == nil {
		declared.Policy.Retry.BaseDelay = new(baseRetryDelay)
	}
	if declared.Policy.Retry.MaxDelay == nil {
		declared.Policy.Retry.MaxDelay = new(max(maxRetryDelay, *declared.Policy.Retry.BaseDelay))
	}
	return declared
}

// declare creates a channel if it does not exist. An existing channel keeps its settings.
func declare(ctx context.Context, leat *client.Client, name string, spec api.ChannelSpec) error {
	_, err := leat.DeclareChannel(ctx, name, spec)
	if codeOf(err) == domain.ChannelConflict {
		channel, err := leat.Channel(ctx, name)
		if err != nil {
			return fmt.Errorf("look at %s: %w", name, err)
		}
		if channel.Kind != spec.Kind {
			return &api.Problem{
				Type: "urn:leat:problem:" + string(domain.ChannelConflict), Code: domain.ChannelConflict,
				Detail: fmt.Sprintf("%s is not %s but %s.", name, withArticle(spec.Kind), withArticle(channel.Kind)),
			}
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("declare %s: %w", name, err)
	}
	return nil
}

func withArticle(kind string) string {
	if kind == spec.Exchange {
		return "an " + kind
	}
	return "a " + kind
}

// codeOf returns the code of an *api.Problem, or "" for any other error.
func codeOf(err error) domain.Code {
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return problem.Code
	}
	return ""
}

// bindGroupQueue creates a consumer group's queue and links the exchange to it. An existing link between the two is left as it
// is, because its match rule decides which messages the group gets.
func bindGroupQueue(ctx context.Context, leat *client.Client, topics Topics, topic, group string) error {
	queue := topics.groupQueueName(topic, group)
	if err := declare(ctx, leat, queue, topics.queueSpec()); err != nil {
		return err
	}
	page, err := leat.Links(ctx, client.LinksFilter{Source: topic, Target: queue, Limit: 1})
	if err != nil {
		return fmt.Errorf("look for links from %s to %s: %w", topic, queue, err)
	}
	if len(page.Links) > 0 {
		return nil
	}
	if _, err := leat.DeclareLink(ctx, api.LinkSpec{Source: topic, Target: queue}); err != nil {
		return fmt.Errorf("link %s to %s: %w", topic, queue, err)
	}
	return nil
}
