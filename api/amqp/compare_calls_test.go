package amqp_test

import (
	"fmt"
	"slices"

	rabbit "github.com/rabbitmq/amqp091-go"
)

// do makes a call and returns the reply. After an AMQP method that has no reply, it sends a synchronous one, to wait
// until the broker has processed the first.
func (ch *channel) do(c call) (reply string, err error) {
	count := 0
	switch c.Do {
	case "queue.declare":
		_, err = ch.QueueDeclare(c.Queue, c.is("durable"), c.is("autoDelete"), c.is("exclusive"), false, table(c.Arguments))
	case "queue.check":
		_, err = ch.QueueDeclarePassive(c.Queue, false, false, false, false, nil)
	case "queue.delete":
		count, err = ch.QueueDelete(c.Queue, c.is("ifUnused"), c.is("ifEmpty"), false)
		if c.Queue == streamQueue { // RabbitMQ updates the counts of a stream late, so they cannot be compared
			count = 0
		}
	case "queue.purge":
		count, err = ch.QueuePurge(c.Queue, false)
	case "queue.bind":
		err = ch.QueueBind(c.Queue, c.Key, c.Exchange, false, table(c.Arguments))
	case "queue.unbind":
		err = ch.QueueUnbind(c.Queue, c.Key, c.Exchange, table(c.Arguments))
	case "exchange.declare":
		err = ch.ExchangeDeclare(c.Exchange, c.Type, c.is("durable"), c.is("autoDelete"), c.is("internal"), false, table(c.Arguments))
	case "exchange.check":
		err = ch.check(c.Exchange)
	case "exchange.delete":
		err = ch.ExchangeDelete(c.Exchange, c.is("ifUnused"), false)
	case "exchange.bind":
		err = ch.ExchangeBind(c.Exchange, c.Key, c.Source, false, table(c.Arguments))
	case "exchange.unbind":
		err = ch.ExchangeUnbind(c.Exchange, c.Key, c.Source, false, table(c.Arguments))
	case "basic.publish":
		return ch.publish(c)
	case "basic.get":
		return ch.get(c)
	case "basic.consume":
		err = ch.consume(c)
	case "basic.cancel":
		err = ch.Cancel("consumer", false)
		ch.turnTo("")
	case "basic.qos":
		if err = ch.Qos(c.Count, 0, c.is("global")); !c.is("global") {
			ch.prefetch = c.Count
		}
	case "basic.recover":
		last := ch.lastTag()
		err = ch.Recover(true) //nolint:staticcheck // old clients call it
		ch.forget(func(tag uint64) bool { return tag <= last })
	case "tx.commit":
		err = ch.TxCommit()
		ch.undo, ch.open = nil, false
	case "tx.rollback":
		err = ch.TxRollback()
		ch.unacked, ch.undo = slices.Sorted(slices.Values(append(ch.unacked, ch.undo...))), nil
		ch.open = false
	case "channel.close":
		err = ch.Close()
	case "connection.close": // player.do closes the connection
	default:
		err = ch.settle(c)
	}
	return fmt.Sprint("ok ", count), err
}

func (ch *channel) check(exchange string) error {
	return ch.ExchangeDeclarePassive(exchange, "direct", false, false, false, false, nil)
}

func (ch *channel) publish(c call) (string, error) {
	confirmation, err := ch.PublishWithDeferredConfirm(c.Exchange, c.Key, c.is("mandatory"), false, rabbit.Publishing{
		Body: []byte(expand(c.Body)), Headers: table(c.Headers), Priority: c.Priority, Expiration: c.Expires,
		DeliveryMode: c.Mode, ContentType: c.Text, CorrelationId: c.Text,
		ContentEncoding: expand(c.Properties["encoding"]), ReplyTo: expand(c.Properties["replyTo"]), MessageId: expand(c.Properties["id"]),
		Type: expand(c.Properties["type"]), AppId: expand(c.Properties["app"]), UserId: c.Properties["user"], Timestamp: timeOf(c.Properties["time"]),
	})
	if err != nil {
		return "", err
	}
	if confirmation == nil { // the channel is in transaction mode
		ch.open = true
		return "published", ch.check("amq.direct")
	}
	if confirmation.Wait() {
		return "confirmed", nil
	}
	return "refused", ch.check("amq.direct")
}

func (ch *channel) get(c call) (string, error) {
	message, ok, err := ch.Get(c.Queue, c.is("noAck"))
	if err != nil || !ok {
		return "empty", err
	}
	return fmt.Sprintf("%s, %d more", ch.got(message, c), message.MessageCount), nil
}

func (ch *channel) consume(c call) error {
	messages, err := ch.Consume(c.Queue, "consumer", c.is("noAck"), c.is("exclusive"), false, false, table(c.Arguments))
	if err != nil {
		return err
	}
	ch.turnTo(c.Queue)
	go func() {
		for message := range messages {
			ch.see("%s", ch.got(message, c))
		}
	}()
	return nil
}

func (ch *channel) got(m rabbit.Delivery, c call) string {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if !c.is("noAck") {
		ch.unacked, ch.from[m.DeliveryTag] = append(ch.unacked, m.DeliveryTag), c.Queue
	}
	if c.Queue == streamQueue { // RabbitMQ converts these messages to AMQP 1.0 and back, which changes properties
		return fmt.Sprintf("message %d: %s to %q with %q at %v", m.DeliveryTag, values(string(m.Body)), m.Exchange, m.RoutingKey, m.Headers["x-stream-offset"])
	}
	again := ""
	if m.Redelivered {
		again = " again"
	}
	if m.DeliveryMode != 0 || m.ContentType+m.CorrelationId != "" {
		again += fmt.Sprintf(" in mode %d as %q, %q", m.DeliveryMode, m.ContentType, m.CorrelationId)
	}
	if m.Expiration != "" {
		again += " for " + m.Expiration + " ms"
	}
	if m.ContentEncoding+m.ReplyTo+m.MessageId+m.Type+m.AppId+m.UserId != "" || !m.Timestamp.IsZero() {
		again += " " + values([]any{m.ContentEncoding, m.ReplyTo, m.MessageId, m.Type, m.AppId, m.UserId, m.Timestamp})
	}
	return fmt.Sprintf("message %d%s: %s to %q with %q, priority %d, %s",
		m.DeliveryTag, again, values(string(m.Body)), m.Exchange, m.RoutingKey, m.Priority, values(m.Headers))
}

func (ch *channel) settle(c call) (err error) {
	ch.mu.Lock()
	tag := uint64(c.Tag)
	if c.Tag > len(ch.unacked) {
		tag += 1_000_000 // make it a tag that no delivery has
	} else if c.Tag > 0 {
		tag = ch.unacked[c.Tag-1]
	}
	ch.mu.Unlock()
	switch c.Do {
	case "basic.ack":
		err = ch.Ack(tag, c.is("multiple"))
	case "basic.nack":
		err = ch.Nack(tag, c.is("multiple"), c.is("requeue"))
	case "basic.reject":
		err = ch.Reject(tag, c.is("requeue"))
	default:
		panic("no such call: " + c.Do)
	}
	if err != nil {
		return err
	}
	ch.forget(func(other uint64) bool {
		settled := other == tag || c.is("multiple") && (other < tag || tag == 0)
		if settled {
			ch.undo = append(ch.undo, other)
		}
		return settled
	})
	return ch.check("amq.direct")
}

// lastTag returns the tag of the last unsettled delivery.
func (ch *channel) lastTag() uint64 {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return slices.Max(append(ch.unacked, 0))
}

// forget removes the matching delivery tags from the list of unsettled deliveries.
func (ch *channel) forget(which func(tag uint64) bool) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.unacked = slices.DeleteFunc(ch.unacked, which)
}
