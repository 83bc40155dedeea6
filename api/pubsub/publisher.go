package pubsub

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// PublisherConfig configures a publisher. With the zero value, it publishes to queues.
type PublisherConfig struct {
	// Topics describes the topics.
	Topics Topics
	// Marshaler converts the messages. Default: a DefaultMarshaler.
	Marshaler Marshaler
	// Gather configures how the messages of many callers are batched. Its RetryFor also limits how long Publish retries
	// a failed request. The defaults are those of the client.
	Gather client.PublisherConfig
	// CloseTimeout is how long Close waits for running calls. Default: 30 s.
	CloseTimeout time.Duration
	// AutoCause records a received message as the cause of any message published with its context. Subscribers see the
	// cause in the CausedByHeader metadata. Default: false.
	AutoCause bool
}

// ErrClosed is the error after a publisher or subscriber was closed.
var ErrClosed = errors.New("closed")

// Publisher implements message.Publisher.
type Publisher struct {
	leat   *client.Client
	config PublisherConfig
	logger watermill.LoggerAdapter

	mu              sync.Mutex
	closed          bool
	activePublishes sync.WaitGroup
	batchersByTopic map[string]*client.Publisher // one batching publisher per topic
}

var _ message.Publisher = (*Publisher)(nil)

// NewPublisher returns a publisher. It does not close the client. Without a logger, it logs
// nothing.
func NewPublisher(leat *client.Client, config PublisherConfig, logger watermill.LoggerAdapter) (*Publisher, error) {
	if leat == nil {
		return nil, errors.New("new publisher: there is no client")
	}
	if err := config.Topics.check(); err != nil {
		return nil, fmt.Errorf("new publisher: %w", err)
	}
	if config.Marshaler == nil {
		config.Marshaler = DefaultMarshaler{}
	}
	if config.CloseTimeout <= 0 {
		config.CloseTimeout = 30 * time.Second
	}
	if logger == nil {
		logger = watermill.NopLogger{}
	}
	return &Publisher{leat: leat, config: config, logger: logger, batchersByTopic: map[string]*client.Publisher{}}, nil
}

// Publish stores the messages atomically and in order, and returns once they are stored. Only a call with more than
// 10,000 messages or 8 MiB needs several requests, and may then store only some of them. An *api.Problem means that the
// broker rejected a request. Messages get dedup IDs, so a request whose response is lost is repeated, and stores them once.
// After a *client.UnansweredError, the outcome is unknown.
//
// Canceling the first message's context cancels the call. The exception is a context derived from a received message:
// its cancellation is ignored, because an ack or the Timeout middleware cancels it before the handler's results are
// published. Gather.RetryFor still limits the retries, and Close ends every call.
func (p *Publisher) Publish(topic string, messages ...*message.Message) error {
	if len(messages) == 0 {
		return nil
	}
	gatherer, err := p.beginPublish(topic)
	if err != nil {
		return err
	}
	defer p.activePublishes.Done()
	batch, err := p.marshal(topic, messages)
	if err != nil {
		return fmt.Errorf("publish to %s: %w", topic, err)
	}
	ctx := client.WithCauses(publishContext(messages[0].Context())) // clear the context's causes: each message already has its own
	if len(batch) == 1 {
		err = p.withAutoDeclare(ctx, topic, func() error {
			_, err := gatherer.Publish(ctx, batch[0])
			return err
		})
	} else {
		err = p.publishInChunks(ctx, gatherer, topic, batch)
	}
	if err != nil {
		return fmt.Errorf("publish to %s: %w", topic, err)
	}
	p.logger.Trace("published", watermill.LogFields{"topic": topic, "messages": len(batch)})
	return nil
}

// publishContext returns the context to publish with. If ctx belongs to a message received from a Subscriber, or by a
// router on any transport, the result ignores its cancellation.
func publishContext(ctx context.Context) context.Context {
	if _, received := FromContext(ctx); received || message.SubscriberNameFromCtx(ctx) != "" {
		return context.WithoutCancel(ctx)
	}
	return ctx
}

// beginPublish registers an in-flight call, and returns the client's publisher for the topic.
func (p *Publisher) beginPublish(topic string) (*client.Publisher, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, fmt.Errorf("publish to %s: %w", topic, ErrClosed)
	}
	gatherer := p.batchersByTopic[topic]
	if gatherer == nil {
		gatherer = client.NewPublisher(p.leat, topic, p.config.Gather)
		p.batchersByTopic[topic] = gatherer
	}
	p.activePublishes.Add(1)
	return gatherer, nil
}

func (p *Publisher) marshal(topic string, messages []*message.Message) ([]api.Message, error) {
	batch := make([]api.Message, len(messages))
	for i, msg := range messages {
		var err error
		if batch[i], err = p.config.Marshaler.Marshal(topic, msg); err != nil {
			return nil, fmt.Errorf("message %d, %s: %w", i, msg.UUID, err)
		}
		var causes []domain.MessageID
		if p.config.AutoCause {
			causes = p.leat.Causes(msg.Context())
		}
		handled.Cause(msg.Context(), &batch[i], causes)
		p.leat.AddTrace(msg.Context(), &batch[i])
		if p.config.Topics.Kind == Streams && isPoisoned(msg) { // drop the delay that DelayOnError set: streams reject delays
			batch[i].Delay = 0
			batch[i].DeliverAt = nil
		}
	}
	return batch, nil
}

// withAutoDeclare runs publish. If the topic does not exist, nothing was stored, so it declares the topic and retries.
func (p *Publisher) withAutoDeclare(ctx context.Context, topic string, publish func() error) error {
	err := publish()
	if codeOf(err) != domain.ChannelNotFound || p.config.Topics.MustExist {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, initializeTimeout)
	defer cancel()
	if err := declare(ctx, p.leat, topic, p.config.Topics.topicSpec()); err != nil {
		return err
	}
	p.logger.Info("declared a topic", watermill.LogFields{"topic": topic, "kind": p.config.Topics.Kind.String()})
	return publish()
}

// Size limits of a publish request. The server accepts 10,000 messages and 16 MiB.
const (
	maxRequestMessages = 10_000
	maxRequestBytes    = 8 << 20
)

func (p *Publisher) publishInChunks(ctx context.Context, gatherer *client.Publisher, topic string, batch []api.Message) error {
	for len(batch) > 0 {
		n := messagesPerRequest(batch)
		err := p.withAutoDeclare(ctx, topic, func() error {
			_, err := gatherer.PublishAll(ctx, batch[:n])
			return err
		})
		if err != nil {
			return err
		}
		batch = batch[n:]
	}
	return nil
}

// messagesPerRequest returns how many messages fit into a request, at least one.
func messagesPerRequest(batch []api.Message) int {
	bytes := 0
	for i := range batch {
		bytes += len(batch[i].Payload) + len(batch[i].PayloadBase64) + len(batch[i].Headers)
		if i > 0 && (i == maxRequestMessages || bytes > maxRequestBytes) {
			return i
		}
	}
	return len(batch)
}

// Close refuses new calls and waits for the running ones. A caller may call it more than
// once.
func (p *Publisher) Close() error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.closed = true
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), p.config.CloseTimeout)
	defer cancel()
	errs := []error{}
	for topic, gatherer := range p.batchersByTopic {
		if err := gatherer.Close(ctx); err != nil {
			errs = append(errs, fmt.Errorf("close publisher to %s: %w", topic, err))
		}
	}
	p.activePublishes.Wait()
	return errors.Join(errs...)
}
