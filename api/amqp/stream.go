package amqp

import (
	"context"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/commands/rabbitmq"
	"leat/eventstore"
)

// subscribe makes a consumer of a stream. Its acks only say that the client can take more.
func (c *consumer) subscribe(m *codec.BasicConsume, window int) (run func() error, err error) {
	if m.NoAck || c.channel.prefetch == 0 {
		return nil, refuse(preconditionFailed, "consumer prefetch count is not set, or no_ack is: a stream needs a prefetch count and acks")
	}
	start, err := startOf(m.Arguments.Get("x-stream-offset"))
	if err != nil {
		return nil, err
	}
	var s api.Subscription
	err = c.connection.patiently(func(ctx context.Context) error {
		s, err = c.connection.server.Streams.Subscribe(ctx, eventstore.SubscribeRequest{
			Stream: c.queue, Start: start, Window: window, Actor: c.connection.actor,
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	c.handle = streamHandle{s}
	return func() error {
		for {
			batch, err := s.Next(c.life, idle)
			if err == nil {
				err = c.connection.allow(access.Consume, c.queue)
			}
			if err != nil {
				return err
			}
			list := make([]outgoing, len(batch.Messages))
			for i, message := range batch.Messages {
				list[i] = outgoing{
					delivered: delivered{from: &c.source, offset: message.Offset}, contentType: message.ContentType,
					headers: message.Headers, key: message.RoutingKey, payload: message.Payload,
					more: []codec.Field{{Name: "x-stream-offset", Value: int64(message.Offset)}},
				}
			}
			for len(list) > 0 && c.life.Err() == nil {
				list = c.deliver(list, idle)
			}
		}
	}, nil
}

// startOf reads x-stream-offset.
func startOf(value any) (eventstore.Start, error) {
	if offset, ok := integerOf(value); ok && offset >= 0 {
		return eventstore.Start{Kind: eventstore.StartOffset, Offset: eventstore.Offset(offset)}, nil
	}
	switch v := value.(type) {
	case nil:
		return eventstore.Start{}, nil
	case codec.Timestamp:
		return eventstore.Start{Kind: eventstore.StartTime, Time: time.Unix(int64(v), 0)}, nil
	case string:
		switch v {
		case "first":
			return eventstore.Start{Kind: eventstore.StartEarliest}, nil
		case "last", "next": // Leat has no chunks, so the last one is the one that comes
			return eventstore.Start{}, nil
		}
		if age, ok := rabbitmq.ParseAge(v); ok {
			return eventstore.Start{Kind: eventstore.StartTime, Time: time.Now().Add(-age)}, nil
		}
	}
	return eventstore.Start{}, refuse(preconditionFailed, "x-stream-offset must be first, last, next, an offset, a timestamp, or an age such as 10m")
}

// streamHandle is a subscription to a stream.
type streamHandle struct{ api.Subscription }

// A stream keeps its messages, whatever the client says of them.
func (h streamHandle) free(d delivered)                              { _ = h.Ack(eventstore.Lease{}, d.offset) } // after its end, it needs no room
func (h streamHandle) settle(context.Context, how, []settling) error { return nil }
func (h streamHandle) hold(context.Context) error                    { return nil }
func (h streamHandle) close()                                        { h.Close() }
