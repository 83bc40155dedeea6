package amqp

import (
	"cmp"
	"context"
	"sync"
	"time"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// subscribeToStream starts a stream consumer. Its acks only serve flow control.
func (c *consumer) subscribeToStream(m *codec.BasicConsume, window int) (run func() error, err error) {
	start, err := parseStreamOffset(m.Arguments.Get("x-stream-offset"))
	switch at := c.connection.queueAddress(m.Queue); {
	case err != nil:
		return nil, err
	case c.channel.consumerPrefetch == 0:
		return nil, newFault(preconditionFailed, "consumer prefetch count is not set for stream %s", at)
	case m.NoAck:
		return nil, newFault(notImplemented, "automatic acknowledgement not supported by stream %s", at)
	}
	s := &streamHandle{connection: c.connection, request: domain.SubscribeRequest{
		Stream: c.queueChannelName, Start: start, Window: window, Actor: c.connection.actor,
	}}
	if err := s.openFirstSubscription(); err != nil {
		return nil, err
	}
	c.handle = s
	return func() error {
		for {
			batch, err := s.next(c.ctx)
			if err == nil {
				err = c.connection.authorizeConsume(c.queueChannelName)
			}
			if err != nil {
				return err
			}
			sources, err := c.originChannelsOf(batch.Messages)
			if err != nil {
				return err
			}
			list := make([]outgoingMessage, len(batch.Messages))
			for i, message := range batch.Messages {
				list[i] = outgoingMessage{
					unackedDelivery: unackedDelivery{source: &c.deliverySource, offset: message.Offset}, contentType: message.ContentType,
					headers: message.Headers, routingKey: message.RoutingKey, payload: message.Payload, id: message.MessageID, causedBy: message.CausedBy,
					publishedTo:  cmp.Or(sources[message.OriginMessageID], c.queueChannelName),
					addedHeaders: []codec.Field{{Name: "x-stream-offset", Value: int64(message.Offset)}},
				}
			}
			for len(list) > 0 && c.ctx.Err() == nil {
				list = c.deliver(list, idleWaitTimeout)
			}
		}
	}, nil
}

// originChannelsOf returns the channels to which routed copies were originally published.
func (c *consumer) originChannelsOf(messages []*domain.StreamMessage) (sources map[domain.MessageID]string, err error) {
	var origins []domain.MessageID
	for _, m := range messages {
		if m.OriginMessageID != m.MessageID {
			origins = append(origins, m.OriginMessageID)
		}
	}
	if len(origins) > 0 {
		err = c.connection.retryWhileUnavailable(func(context.Context) error {
			sources, err = c.connection.server.Commands.PublishedTo(c.ctx, origins)
			return err
		})
	}
	return sources, err
}

// newestOffsetSentinel stands for the offset of the newest message.
const newestOffsetSentinel = -1

// parseStreamOffset reads x-stream-offset.
func parseStreamOffset(value any) (domain.Start, error) {
	if offset, ok := integerOf(value); ok && offset >= 0 {
		return domain.Start{Kind: domain.StartOffset, Offset: domain.Offset(offset)}, nil
	}
	switch v := value.(type) {
	case nil:
		return domain.Start{}, nil
	case codec.Timestamp:
		return domain.Start{Kind: domain.StartTime, Time: time.Unix(int64(v), 0)}, nil
	case string:
		switch v {
		case "first":
			return domain.Start{Kind: domain.StartEarliest}, nil
		case "last": // RabbitMQ starts at the last chunk, which in Leat is one message
			return domain.Start{Kind: domain.StartOffset, Offset: newestOffsetSentinel}, nil
		case "next":
			return domain.Start{}, nil
		}
		if age, ok := rabbitmq.ParseAge(v); ok {
			return domain.Start{Kind: domain.StartTime, Time: time.Now().Add(-age)}, nil
		}
	}
	return domain.Start{}, newFault(preconditionFailed, "x-stream-offset must be first, last, next, an offset, a timestamp, or an age such as 10m")
}

// streamHandle is a subscription to a stream.
type streamHandle struct {
	connection *connection
	request    domain.SubscribeRequest // kept for resubscribing; its Start advances with each delivery

	mu           sync.Mutex
	subscription api.Subscription
	closed       bool
}

// openFirstSubscription opens the first subscription. As in RabbitMQ, an offset out of range is clamped to the stream.
func (h *streamHandle) openFirstSubscription() error {
	wanted := h.request.Start
	if wanted.Kind != domain.StartOffset {
		return h.subscribe()
	}
	h.request.Start = domain.Start{}
	if err := h.subscribe(); err != nil {
		return err
	}
	bounds := h.subscription.Subscribed()
	h.subscription.Close()
	if wanted.Offset == newestOffsetSentinel {
		wanted.Offset = bounds.End - 1
	}
	h.request.Start.Offset = min(wanted.Offset, bounds.End)
	if wanted.Offset <= bounds.First {
		h.request.Start = domain.Start{Kind: domain.StartEarliest}
	}
	return h.subscribe()
}

func (h *streamHandle) subscribe() error {
	return h.connection.retryWhileUnavailable(func(ctx context.Context) error {
		s, err := h.connection.server.Streams.Subscribe(readbudget.WithClient(ctx, &h.connection.out.client), h.request)
		if err != nil {
			return err
		}
		h.setResumePosition(s.Subscribed().Next)
		h.mu.Lock()
		defer h.mu.Unlock()
		h.subscription = s
		if h.closed {
			s.Close()
		}
		return nil
	})
}

func (h *streamHandle) setResumePosition(at domain.StreamPosition) {
	h.request.Start = domain.Start{Kind: domain.StartOffset, Epoch: at.Epoch, Offset: at.Offset}
}

// next returns the next batch. It resubscribes if a restore has started a new epoch (generation of the stream's
// offsets) but kept all delivered messages. AMQP has no epochs, so the client could not do that safely itself.
func (h *streamHandle) next(ctx context.Context) (domain.StreamBatch, error) {
	batch, err := h.subscription.Next(ctx, idleWaitTimeout)
	if isTemporary(err) {
		h.subscription.Close()
		return domain.StreamBatch{}, h.subscribe()
	}
	h.setResumePosition(batch.Next)
	return batch, err
}

// holds is always true, because a stream takes no message back.
func (h *streamHandle) holds(unackedDelivery) bool { return true }

func (h *streamHandle) releasePrefetchSlot(d unackedDelivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	_ = h.subscription.Ack(domain.Lease{}, d.offset) // the ack only grants flow-control credit, which a closed subscription does not need
}

func (h *streamHandle) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	h.subscription.Close()
}

// settle does nothing, because a stream keeps its messages however the client settles them.
func (h *streamHandle) settle(context.Context, settlementKind, []settlement) error { return nil }
func (h *streamHandle) extendLeases(context.Context) error                         { return nil }
