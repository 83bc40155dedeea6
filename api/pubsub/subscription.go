package pubsub

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// subscription delivers the messages for one channel.
type subscription struct {
	subscriber    *Subscriber
	topic         string
	callerDone    <-chan struct{} // closed when the caller's context ends
	closing       <-chan struct{} // closed by the subscriber's Close
	out           chan *message.Message
	connected     chan struct{} // closed after the first connection
	connectedOnce sync.Once
	adviceOnce    sync.Once
	logger        watermill.LoggerAdapter
}

// run delivers messages until the subscription has ended.
func (s *subscription) run(ctx context.Context, partitions int) error {
	if s.subscriber.config.Topics.Kind == Streams {
		return s.subscribe(ctx, partitions)
	}
	return s.consume(ctx)
}

func (s *subscription) markConnected() { s.connectedOnce.Do(func() { close(s.connected) }) }

func (s *subscription) logDisconnect(err error, retryIn time.Duration) {
	s.logger.Info("the connection is lost, and tried again", watermill.LogFields{"err": err, "in": retryIn})
}

func (s *subscription) logAssignment(partitions []int) {
	if len(partitions) == 0 {
		s.logger.Info("waiting as a standby: other subscribers have all partitions", nil)
	} else {
		s.logger.Info("this subscriber is active", watermill.LogFields{"partitions": partitions})
	}
}

// logUnexpectedEnd logs that the subscription ended unexpectedly.
func (s *subscription) logUnexpectedEnd(err error) {
	if err != nil && !s.isStopping() {
		s.logger.Error("the subscription has ended", err, nil)
	}
}

func (s *subscription) isStopping() bool { return isClosed(s.callerDone) || isClosed(s.closing) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// consume takes messages from a queue.
func (s *subscription) consume(ctx context.Context) error {
	config := s.subscriber.config
	queue := s.topic
	if config.Topics.Kind == Exchanges {
		queue = config.Topics.groupQueueName(s.topic, config.Group)
	}
	return s.subscriber.leat.Consume(ctx, queue, client.ConsumeConfig{
		Concurrency: config.Concurrency, Prefetch: config.Prefetch, Grace: config.CloseTimeout, FailFast: true,
		OnConsuming: func(api.ConsumingFrame) { s.markConnected() }, OnLost: s.logDisconnect,
		Logger: slog.New(clientLog{s.logger}),
	}, func(ctx context.Context, d api.Delivery) error {
		ctx, result := withHandlerResult(ctx)
		acked, err := s.deliver(ctx, Received{
			Topic: s.topic, RoutingKey: d.RoutingKey, Content: d.Content, MessageID: d.MessageID, CausedBy: d.CausedBy,
			OriginMessageID: d.OriginMessageID, PublishedAt: d.PublishedAt, Attempt: d.Attempt, Priority: d.Priority, Log: d.Log,
		})
		switch {
		case errors.Is(err, errNotSettled), errors.Is(err, errHeldBack):
			return client.ErrRelease
		case err != nil:
			s.logger.Error("a message cannot be read, and becomes a dead letter", err, watermill.LogFields{"message": d.MessageID})
			return client.DeadLetter(client.WithClass("unmarshal", err))
		case !acked:
			return result.nack()
		default:
			return nil
		}
	})
}

// subscribe reads a stream. After a nack, it delivers the same message again, and later
// messages wait, until the message is acked or withdrawn, as by a skip.
func (s *subscription) subscribe(ctx context.Context, partitions int) error {
	config := s.subscriber.config
	return s.subscriber.leat.Subscribe(ctx, s.topic, client.SubscribeConfig{
		From: config.From, Point: config.Group, Partitions: partitions, Concurrency: config.Concurrency,
		Grace: config.CloseTimeout, FailFast: true,
		OnSubscribed: func(api.SubscribedFrame) { s.markConnected() }, OnLost: s.logDisconnect, OnAssigned: s.logAssignment,
	}, func(ctx context.Context, m client.Message) error {
		return s.deliverUntilAcked(ctx, Received{
			Topic: s.topic, RoutingKey: m.RoutingKey, Content: m.Content, MessageID: m.MessageID, CausedBy: m.CausedBy,
			OriginMessageID: m.OriginMessageID, PublishedAt: m.PublishedAt, Position: new(m.Position()), Log: m.Log,
		})
	})
}

// deliverUntilAcked delivers a message of a stream, and again after each nack, unless it is erased by then.
func (s *subscription) deliverUntilAcked(ctx context.Context, received Received) error {
	config := &s.subscriber.config
	backoff := supervise.Backoff{Min: config.NackDelay, Max: max(config.NackDelay, config.MaxNackDelay)}
	batch := handled.StreamBatchIn(ctx)
	offset := received.Position.Offset
	var delay time.Duration
	for nacks := 0; ; {
		if ok, err := batch.AwaitTurn(offset); !ok {
			return err
		}
		m, erased := batch.Erased(offset)
		if erased && !config.DeliverErased {
			return nil
		} else if erased {
			received.RoutingKey, received.Content = m.RoutingKey, m.Content
		}
		acked, err := s.deliver(ctx, received)
		switch {
		case errors.Is(err, errHeldBack):
			continue
		case errors.Is(err, errNotSettled):
			return context.Canceled // the message counts as not handled and is redelivered
		case acked:
			return nil
		case erased:
			s.logger.Error("an erased message was not handled, and is skipped", cmp.Or(err, errNacked), watermill.LogFields{"offset": offset})
			return nil
		case err != nil:
			return err
		}
		delay = backoff.Next(delay)
		nacks++
		if nacks == adviceAfterNacks && config.MaxNackDelay == 0 {
			s.adviceOnce.Do(func() { s.logger.Info(backoffAdvice, watermill.LogFields{"offset": offset, "delay": delay}) })
		}
		s.sleep(ctx, delay)
	}
}

const (
	adviceAfterNacks = 10
	backoffAdvice    = "a message keeps failing, and is redelivered without a backoff: set SubscriberConfig.MaxNackDelay"
)

var (
	errHeldBack   = errors.New("a pause, or a move of the point, came before the delivery")
	errNacked     = errors.New("nacked")
	errNotSettled = errors.New("neither acked nor nacked")
)

// deliver delivers a message and waits for its ack or nack. The message's context is canceled once that arrives, or
// earlier if ctx or the context passed to Subscribe ends.
func (s *subscription) deliver(ctx context.Context, received Received) (acked bool, err error) {
	msg, err := s.subscriber.config.Unmarshaler.Unmarshal(received)
	if err != nil {
		return false, err
	}
	mine, cancel := context.WithCancel(context.WithValue(ctx, receivedContextKey{}, received))
	defer cancel()
	msg.SetContext(mine)
	if s.isStopping() {
		return false, errNotSettled
	}
	var withdrawn <-chan struct{} // stays nil for a queue
	paused := handled.QueuePaused(ctx)
	if received.Position != nil {
		batch := handled.StreamBatchIn(ctx)
		withdrawn = batch.Withdrawn()
		paused = batch.Paused()
	}
	select {
	case s.out <- msg:
		return s.awaitAckOrNack(ctx, msg, cancel)
	case <-withdrawn:
		return false, errHeldBack
	case <-paused:
		return false, errHeldBack
	case <-s.callerDone:
		return false, errNotSettled
	case <-s.closing:
		return false, errNotSettled
	case <-ctx.Done():
		return false, errNotSettled
	}
}

// awaitAckOrNack waits for the message's ack or nack. If the context passed to Subscribe ends, it cancels the message's
// context but keeps waiting, because the handler may still ack. A nack then leaves the message unsettled, because the
// cancellation has probably caused it.
func (s *subscription) awaitAckOrNack(ctx context.Context, msg *message.Message, cancel context.CancelFunc) (acked bool, err error) {
	given := s.callerDone
	for {
		select {
		case <-msg.Acked():
			return true, nil
		case <-msg.Nacked():
			if isClosed(s.callerDone) || ctx.Err() != nil {
				return false, errNotSettled
			}
			return false, nil
		case <-given:
			cancel()
			given = nil
		case <-ctx.Done():
			return false, errNotSettled
		}
	}
}

func (s *subscription) sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-handled.StreamBatchIn(ctx).Withdrawn():
	case <-s.callerDone:
	case <-s.closing:
	case <-ctx.Done():
	}
}

// Received is a message as Leat has delivered it.
type Received struct {
	Topic      string
	RoutingKey string
	api.Content
	Log             domain.LogID // to which the IDs belong
	MessageID       domain.MessageID
	OriginMessageID domain.MessageID
	CausedBy        []domain.MessageID
	PublishedAt     time.Time

	// Attempt and Priority are set for messages of queues. The first attempt is 1.
	Attempt  int
	Priority int
	// Position is the position in a stream, or nil for a message of a queue.
	Position *api.StreamPosition
}

type receivedContextKey struct{}

// FromContext returns the Leat message for the context of a Watermill message.
func FromContext(ctx context.Context) (Received, bool) {
	received, ok := ctx.Value(receivedContextKey{}).(Received)
	return received, ok
}
