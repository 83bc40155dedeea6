package amqp

import (
	"context"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore/spec"
)

func (ch *channel) handleBasicGet(m *codec.BasicGet) error {
	found, err := ch.queueToConsume(m.Queue)
	if err != nil {
		return err
	}
	if found.Kind != spec.Queue {
		return newFault(notImplemented, "basic.get not supported by stream queue '%s' in vhost '%s'", m.Queue, ch.connection.vhost)
	}
	broker := ch.connection.server.Commands
	c := ch.connection
	var deliveries []commands.Delivery
	err = c.retryWhileUnavailable(func(ctx context.Context) error {
		deliveries, err = broker.Poll(ctx, commands.PollRequest{Queue: found.Name, Consumer: c.actor, Max: 1, Lease: leaseDuration})
		return err
	})
	if err != nil {
		return err
	}
	if len(deliveries) == 0 {
		return ch.reply(false, &codec.BasicGetEmpty{})
	}
	d := &deliveries[0]
	if m.NoAck {
		err := c.retryWhileUnavailable(func(ctx context.Context) error {
			_, err := broker.Ack(ctx, commands.SettleRequest{Queue: found.Name, Actor: c.actor, Receipts: []string{d.Receipt.String()}})
			return err
		})
		if err != nil {
			return err
		}
	}
	left, err := c.queueDepth(found.Name)
	if err != nil {
		return err
	}
	ch.mu.Lock()
	from := ch.basicGetSources[found.Name]
	if from == nil {
		from = &deliverySource{connection: c, queueChannelName: found.Name}
		ch.basicGetSources[found.Name] = from
	}
	from.usesPolicy = found.AMQP == nil // the name may belong to another queue by now
	ch.mu.Unlock()
	message := outgoingMessage{
		unackedDelivery: unackedDelivery{source: from, receipt: d.Receipt, priority: d.Priority}, contentType: d.ContentType, headers: d.Headers,
		publishedTo: d.PublishedTo, routingKey: d.RoutingKey, redelivered: d.Redelivered, fromQuorumQueue: isQuorum(found), attempt: d.Attempt, causedBy: d.CausedBy,
		fromOwnQueue: found.AMQP == nil,
	}
	properties := c.prepareProperties(&message)
	c.out.send(maxUnsentReplyBytes, func(b []byte) []byte {
		ch.mu.Lock()
		defer ch.mu.Unlock()
		b = appendMethod(b, ch.id, &codec.BasicGetOK{
			DeliveryTag: ch.assignTag(message.unackedDelivery, m.NoAck), Redelivered: message.redelivered,
			Exchange: message.exchange, RoutingKey: message.routingKey, MessageCount: left,
		})
		return codec.AppendContent(b, ch.id, properties, d.Payload, c.frameMax)
	})
	return nil
}
