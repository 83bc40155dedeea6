package pubsub

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// SubscriberConfig configures a subscriber. With the zero value, it takes messages from
// queues, one at a time.
type SubscriberConfig struct {
	// Topics describes the topics.
	Topics Topics
	// Group is the consumer group, whose subscribers share the messages of a topic.
	// Exchanges need a group; a queue is a group by itself. Without a group, a subscriber
	// of a stream reads all messages and stores no position.
	Group string
	// Unmarshaler converts the messages. Default: a DefaultMarshaler.
	Unmarshaler Unmarshaler
	// Concurrency is the maximum number of messages per subscription that wait for their ack. In streams and FIFO
	// queues, messages with the same routing key are still delivered one after another. Default: 1.
	Concurrency int
	// Prefetch limits the unsettled messages that a subscription takes from a queue, 1 to 1,000. A lower number leaves
	// more messages to other subscribers. Default: the default of the client.
	Prefetch int

	// From is the start in a stream: earliest, latest, an offset, or a time (RFC 3339). An
	// existing group continues at its position. Default: earliest.
	From string
	// Partitions is the maximum number of subscribers that can share a stream as a group, 2 to 64. With 1, the group
	// has one active subscriber, and the others wait. An existing group may have a multiple of it.
	// Default: the number of the existing group, or 16 for a new group.
	Partitions int
	// NackDelay is the time until a nacked message of a stream is redelivered. Later messages wait for it, and the
	// failure policy of the group's point does not apply. For queues, the retry policy applies. Default: 10 ms.
	NackDelay time.Duration
	// MaxNackDelay turns on exponential backoff in streams: the delay begins at NackDelay, and doubles with each nack of
	// the same message, up to this limit. Default: 0, a constant delay.
	MaxNackDelay time.Duration
	// DeliverErased delivers the erased messages of a stream, for a handler that acts on erasures. They have no payload, and
	// only the metadata leat-erased. One that is nacked, or cannot be unmarshaled, is skipped. Default: all are skipped.
	DeliverErased bool

	// CloseTimeout is how long handlers may still ack messages after Close, or after the
	// end of the context. Default: 10 s.
	CloseTimeout time.Duration
}

func (c SubscriberConfig) withDefaults() SubscriberConfig {
	if c.Unmarshaler == nil {
		c.Unmarshaler = DefaultMarshaler{}
	}
	if c.From == "" {
		c.From = "earliest"
	}
	if c.NackDelay <= 0 {
		c.NackDelay = 10 * time.Millisecond
	}
	if c.CloseTimeout <= 0 {
		c.CloseTimeout = 10 * time.Second
	}
	return c
}

func (c SubscriberConfig) check() error {
	if err := c.Topics.check(); err != nil {
		return err
	}
	switch {
	case c.Topics.Kind == Queues && c.Group != "":
		return errors.New("all subscribers of a queue are one group: for several groups, topics must be exchanges or streams")
	case c.Topics.Kind == Exchanges && c.Group == "":
		return errors.New("an exchange keeps no messages: its subscribers need a group")
	case c.Group == "" && c.Partitions != 0:
		return errors.New("partitions need a group")
	case c.MaxNackDelay != 0 && c.MaxNackDelay < c.NackDelay:
		return fmt.Errorf("MaxNackDelay (%v) must be at least NackDelay (%v)", c.MaxNackDelay, c.NackDelay)
	default:
		return nil
	}
}

// Subscriber implements message.Subscriber.
type Subscriber struct {
	leat   *client.Client
	config SubscriberConfig
	logger watermill.LoggerAdapter

	stop             context.CancelFunc                                          // ends all subscriptions
	closing          <-chan struct{}                                             // closed by stop
	withCancelOnStop func(context.Context) (context.Context, context.CancelFunc) // derives a context that is also canceled when the subscriber stops

	mu            sync.Mutex
	closed        bool
	subscriptions sync.WaitGroup
}

var (
	_ message.Subscriber           = (*Subscriber)(nil)
	_ message.SubscribeInitializer = (*Subscriber)(nil)
)

// NewSubscriber returns a subscriber. It does not close the client. Without a logger, it
// logs nothing.
func NewSubscriber(leat *client.Client, config SubscriberConfig, logger watermill.LoggerAdapter) (*Subscriber, error) {
	if leat == nil {
		return nil, errors.New("new subscriber: there is no client")
	}
	config = config.withDefaults()
	if err := config.check(); err != nil {
		return nil, fmt.Errorf("new subscriber: %w", err)
	}
	if logger == nil {
		logger = watermill.NopLogger{}
	}
	root, stop := context.WithCancel(context.Background())
	joined := func(given context.Context) (context.Context, context.CancelFunc) {
		ctx, cancel := context.WithCancel(given)
		unhook := context.AfterFunc(root, cancel)
		return ctx, func() {
			unhook()
			cancel()
		}
	}
	return &Subscriber{leat: leat, config: config, logger: logger, stop: stop, closing: root.Done(), withCancelOnStop: joined}, nil
}

// initializeTimeout is the timeout of declarations for which the caller passes no context.
const initializeTimeout = time.Minute

// SubscribeInitialize declares the topic and the group. The group gets all messages that
// are published after that.
func (s *Subscriber) SubscribeInitialize(topic string) error {
	ctx, cancel := context.WithTimeout(context.Background(), initializeTimeout)
	defer cancel()
	partitions, isNew, err := s.initialize(ctx, topic)
	if err == nil && partitions > 0 && (isNew || s.config.Partitions != 0) {
		_, err = s.leat.DeclarePoint(ctx, topic, s.config.Group, api.PointSpec{From: s.config.From, Partitions: partitions, SingleActive: isNew && partitions == 1})
	}
	if err != nil && !s.canAdoptPartitions(err) {
		return fmt.Errorf("initialize subscribers to %s: %w", topic, err)
	}
	return nil
}

// initialize creates the channels or link that a subscription to the topic needs. For a consumer group on a stream, it returns
// the number of partitions, and whether the point has yet to be created. It leaves that to the subscription.
func (s *Subscriber) initialize(ctx context.Context, topic string) (partitions int, isNew bool, err error) {
	topics := s.config.Topics
	if !topics.MustExist {
		err = declare(ctx, s.leat, topic, topics.topicSpec())
		if err == nil && topics.Kind == Exchanges {
			err = bindGroupQueue(ctx, s.leat, topics, topic, s.config.Group)
		}
	}
	if err != nil || topics.Kind != Streams || s.config.Group == "" {
		return 0, false, err
	}
	point, err := s.leat.Point(ctx, topic, s.config.Group)
	if codeOf(err) == domain.PointNotFound {
		return cmp.Or(s.config.Partitions, defaultPartitions), true, nil
	} else if err != nil {
		return 0, false, fmt.Errorf("declare replication point %s: %w", s.config.Group, err)
	}
	return cmp.Or(s.config.Partitions, len(point.Partitions)), false, nil
}

// defaultPartitions is the partition count of a new consumer group. It exceeds the usual number of members, so that
// each gets a partition.
const defaultPartitions = 16

// canAdoptPartitions reports whether err only says that another subscriber has just created the group with its own number.
func (s *Subscriber) canAdoptPartitions(err error) bool {
	return codeOf(err) == domain.PointConflict && s.config.Partitions == 0
}

// Subscribe returns after the subscription has begun. The returned channel is closed when
// the context has ended, after Close, or when the subscription cannot continue. In the last
// case, the logger gets an error.
func (s *Subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	if err := s.beginSubscription(); err != nil {
		return nil, fmt.Errorf("subscribe to %s: %w", topic, err)
	}
	running, stop := s.withCancelOnStop(ctx)
	one := &subscription{
		subscriber: s, topic: topic, callerDone: ctx.Done(), closing: s.closing,
		out: make(chan *message.Message), connected: make(chan struct{}),
		logger: s.logger.With(watermill.LogFields{"topic": topic, "group": s.config.Group}),
	}
	end := func() {
		stop()
		s.subscriptions.Done()
	}
	partitions, _, err := s.initialize(running, topic)
	if err != nil {
		end()
		return nil, fmt.Errorf("subscribe to %s: %w", topic, err)
	}
	ended := make(chan error, 1)
	go func() {
		err := one.run(running, partitions)
		if s.canAdoptPartitions(err) && !isClosed(one.connected) {
			if partitions, _, err = s.initialize(running, topic); err == nil {
				err = one.run(running, partitions)
			}
		}
		one.logUnexpectedEnd(err)
		close(one.out)
		ended <- err
		end()
	}()
	select {
	case <-one.connected:
		return one.out, nil
	case err := <-ended:
		if err != nil {
			return nil, fmt.Errorf("subscribe to %s: %w", topic, err)
		}
		return one.out, nil
	}
}

func (s *Subscriber) beginSubscription() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return ErrClosed
	}
	s.subscriptions.Add(1)
	return nil
}

// Close ends all subscriptions, and returns when their channels are closed. Until
// CloseTimeout, handlers may still ack their messages. A caller may call it more than once.
func (s *Subscriber) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.stop()
	s.subscriptions.Wait()
	return nil
}
