package amqp

import (
	"cmp"
	"slices"
	"time"

	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/commands/rabbitmq"
)

// deathHistoryHeader has the history of a dead letter, newest first.
const deathHistoryHeader = "leat-deaths"

// movedToHeader names the queue or exchange to which an operator has sent a message, if its own exchange and key do not lead there.
const movedToHeader = "leat-moved-to"

// xDeathReasons maps Leat's dead-letter reasons to RabbitMQ's.
var xDeathReasons = map[string]string{"expired": "expired", "queue_full": "maxlen", "retries_exhausted": "delivery_limit"}

// reasonRejected is the x-death reason for all dead-letter reasons that have no RabbitMQ equivalent of their own.
const reasonRejected = "rejected"

// readdress delivers a moved message as if it had been published to where it was moved. A consumer that retries it by its exchange and
// key then gets it again.
func (c *connection) readdress(headers codec.Table, m *outgoingMessage) {
	moved, ok := headers.Get(movedToHeader).(codec.Table)
	if !ok {
		return
	}
	if exchange, ok := moved.Get("exchange").(string); ok {
		m.exchange = c.sourceExchangeName(exchange, m.source.queueChannelName)
	} else if wasMovedTo(headers, m.source.queueChannelName) {
		m.exchange, m.routingKey = "", c.queueName(m.source.queueChannelName)
	}
}

func wasMovedTo(headers codec.Table, queue string) bool {
	moved, _ := headers.Get(movedToHeader).(codec.Table)
	return moved.Get("queue") == queue
}

// addXDeathHeaders adds RabbitMQ's x-death headers to a dead letter. The delivery then names the exchange that last received
// the message.
func (c *connection) addXDeathHeaders(p *codec.Properties, headers codec.Table, m *outgoingMessage) {
	deaths, _ := headers.Get(deathHistoryHeader).([]any)
	if len(deaths) == 0 {
		return
	}
	list := make([]any, len(deaths))
	first := codec.Table{}
	for i, one := range deaths {
		death, _ := one.(codec.Table)
		queue, _ := death.Get("queue").(string)
		if from, ok := death.Get("from").(string); ok {
			list[i] = c.xDeathEntry(death, queue, c.sourceExchangeName(from, queue))
			continue
		}
		exchange := c.sourceExchangeName(m.publishedTo, queue)
		if wasMovedTo(headers, queue) {
			exchange = ""
		}
		first = c.xDeathEntry(death, queue, exchange)
		if p.Expiration != "" {
			first = append(first, codec.Field{Name: "original-expiration", Value: p.Expiration})
		}
		list[i] = first
	}
	last, _ := deaths[0].(codec.Table)
	if to, forwarded := last.Get("to").(string); forwarded && !wasMovedTo(headers, m.source.queueChannelName) { // without to, an operator has sent it back
		m.exchange = c.sourceExchangeName(to, m.source.queueChannelName)
	}
	newest, _ := list[0].(codec.Table)
	p.Headers.Set("x-death", list) // as in RabbitMQ 4, replace any x-death that the publisher sent
	for _, name := range []string{"exchange", "queue", "reason"} {
		p.Headers.Set("x-first-death-"+name, first.Get(name))
		p.Headers.Set("x-last-death-"+name, newest.Get(name))
	}
	if from, repeated := last.Get("lastFrom").(string); repeated {
		queue, _ := last.Get("queue").(string)
		p.Headers.Set("x-last-death-exchange", c.sourceExchangeName(from, queue))
	}
	p.Expiration = ""             // the TTL must not apply again
	if headers.Get("CC") == nil { // drop a null CC, which is how earlier releases marked the header as removed
		p.Headers.Delete("CC")
	}
}

func (c *connection) xDeathEntry(death codec.Table, queue, exchange string) codec.Table {
	text, _ := death.Get("at").(string)
	at, _ := time.Parse(time.RFC3339, text) // cannot fail: Leat wrote this timestamp
	return codec.Table{
		{Name: "count", Value: deathCount(death)},
		{Name: "reason", Value: xDeathReasonOf(death)},
		{Name: "queue", Value: c.queueName(queue)},
		{Name: "time", Value: codec.Timestamp(at.Unix())},
		{Name: "exchange", Value: exchange},
		{Name: "routing-keys", Value: death.Get("keys")},
	}
}

func xDeathReasonOf(death codec.Table) string {
	reason, _ := death.Get("reason").(string)
	return cmp.Or(xDeathReasons[reason], reasonRejected)
}

func deathCount(death codec.Table) int64 {
	if n, ok := death.Get("count").(int32); ok {
		return int64(n)
	}
	return 1
}

// hasFailedIn reports whether a message has died in a queue after a delivery. One that comes back from an error queue is a
// new copy, so only its history of deaths shows that a consumer has had it.
func hasFailedIn(headers codec.Table, queue string) bool {
	deaths, _ := headers.Get(deathHistoryHeader).([]any)
	return slices.ContainsFunc(deaths, func(one any) bool {
		death, _ := one.(codec.Table)
		reason, _ := death.Get("reason").(string)
		sent := death.Get("sent") == true || reason == reasonRejected || reason == "retries_exhausted" || reason == "non_retryable"
		return sent && death.Get("queue") == queue
	})
}

func isQuorum(queue commands.Declared) bool {
	return parseAttributes(queue.AMQP).Arguments["x-queue-type"] == "quorum"
}

// addDeliveryCount adds the x-delivery-count header of RabbitMQ's quorum queues, which counts earlier deliveries. On
// the first delivery of a dead-lettered message, it is instead the number of times the message was rejected in quorum
// queues. RabbitMQ also counts the channels that closed while they held it.
func addDeliveryCount(p *codec.Properties, headers codec.Table, m *outgoingMessage) {
	count := int64(m.attempt - 1)
	if count <= 0 {
		count = countQuorumRejections(headers)
		m.redelivered = m.redelivered || count > 0
	}
	if count > 0 {
		p.Headers.Set("x-delivery-count", count)
	}
}

func countQuorumRejections(headers codec.Table) (count int64) {
	deaths, _ := headers.Get(deathHistoryHeader).([]any)
	for _, one := range deaths {
		if death, _ := one.(codec.Table); death.Get("quorum") == true && xDeathReasonOf(death) == reasonRejected {
			count += deathCount(death)
		}
	}
	return count
}

// authorizeDeadLettering checks the rights to declare a queue whose dead letters can be routed to any other queue.
func (c *connection) authorizeDeadLettering(m *codec.QueueDeclare) error {
	if m.Passive || !rabbitmq.DeadLettersByKey(comparableArguments(m.Arguments)) {
		return nil
	}
	return cmp.Or(c.authorize(access.Configure, "", rabbitmq.Read, c.queueAddress(cmp.Or(m.Queue, "amq.gen-"))),
		c.authorize(entry.DeadLetter.Target(), "", rabbitmq.Write, c.exchangeAddress("")))
}
