package amqp

import (
	"cmp"
	"time"

	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
)

// deathsHeader has the history of a dead letter, newest first.
const deathsHeader = "leat-deaths"

// deathReasons maps Leat's dead-letter reasons to RabbitMQ's.
var deathReasons = map[string]string{"expired": "expired", "queue_full": "maxlen", "retries_exhausted": "delivery_limit"}

// reasonRejected is the x-death reason for all dead-letter reasons that have no RabbitMQ equivalent of their own.
const reasonRejected = "rejected"

// addDeaths adds RabbitMQ's x-death headers to a dead letter. The delivery then names the exchange that last received
// the message.
func (c *connection) addDeaths(p *codec.Properties, headers codec.Table, m *outgoingMessage) {
	deaths, _ := headers.Get(deathsHeader).([]any)
	if len(deaths) == 0 {
		return
	}
	list, first := make([]any, len(deaths)), codec.Table{}
	for i, one := range deaths {
		death, _ := one.(codec.Table)
		queue, _ := death.Get("queue").(string)
		if from, again := death.Get("from").(string); again {
			list[i] = c.deathOf(death, queue, c.exchangeOf(from, queue))
			continue
		}
		first = c.deathOf(death, queue, c.exchangeOf(m.publishedTo, queue))
		if p.Expiration != "" {
			first = append(first, codec.Field{Name: "original-expiration", Value: p.Expiration})
		}
		list[i] = first
	}
	last, _ := deaths[0].(codec.Table)
	to, _ := last.Get("to").(string)
	m.exchange = c.exchangeOf(to, m.from.queue)
	newest, _ := list[0].(codec.Table)
	p.Headers.Set("x-death", list) // as in RabbitMQ 4, replace any x-death that the publisher sent
	for _, name := range []string{"exchange", "queue", "reason"} {
		p.Headers.Set("x-first-death-"+name, first.Get(name))
		p.Headers.Set("x-last-death-"+name, newest.Get(name))
	}
	if from, repeated := last.Get("lastFrom").(string); repeated {
		queue, _ := last.Get("queue").(string)
		p.Headers.Set("x-last-death-exchange", c.exchangeOf(from, queue))
	}
	p.Expiration = ""             // the TTL must not apply again
	if headers.Get("CC") == nil { // drop a null CC, which is how earlier releases marked the header as removed
		p.Headers.Delete("CC")
	}
}

func (c *connection) deathOf(death codec.Table, queue, exchange string) codec.Table {
	text, _ := death.Get("at").(string)
	at, _ := time.Parse(time.RFC3339, text) // cannot fail: Leat wrote this timestamp
	return codec.Table{
		{Name: "count", Value: deathCount(death)},
		{Name: "reason", Value: reasonOf(death)},
		{Name: "queue", Value: c.queueName(queue)},
		{Name: "time", Value: codec.Timestamp(at.Unix())},
		{Name: "exchange", Value: exchange},
		{Name: "routing-keys", Value: death.Get("keys")},
	}
}

func reasonOf(death codec.Table) string {
	reason, _ := death.Get("reason").(string)
	return cmp.Or(deathReasons[reason], reasonRejected)
}

func deathCount(death codec.Table) int64 {
	if n, ok := death.Get("count").(int32); ok {
		return int64(n)
	}
	return 1
}

func isQuorum(queue commands.Declared) bool {
	return attributesOf(queue.AMQP).Arguments["x-queue-type"] == "quorum"
}

// addDeliveryCount adds the x-delivery-count header of RabbitMQ's quorum queues, which counts earlier deliveries. On
// the first delivery of a dead-lettered message, it is instead the number of times the message was rejected in quorum
// queues.
func addDeliveryCount(p *codec.Properties, headers codec.Table, m *outgoingMessage) {
	count := int64(m.attempt - 1)
	if count <= 0 {
		count = quorumRejections(headers)
		m.redelivered = m.redelivered || count > 0
	}
	if count > 0 {
		p.Headers.Set("x-delivery-count", count)
	}
}

func quorumRejections(headers codec.Table) (count int64) {
	deaths, _ := headers.Get(deathsHeader).([]any)
	for _, one := range deaths {
		if death, _ := one.(codec.Table); death.Get("quorum") == true && reasonOf(death) == reasonRejected {
			count += deathCount(death)
		}
	}
	return count
}

// allowDeadLetters checks the rights to declare a queue whose dead letters can be routed to any other queue.
func (c *connection) allowDeadLetters(m *codec.QueueDeclare) error {
	if m.Passive || !rabbitmq.DeadLettersByKey(argumentsOf(m.Arguments)) {
		return nil
	}
	return cmp.Or(c.permit(access.Configure, "", rabbitmq.Read, c.queueAt(cmp.Or(m.Queue, "amq.gen-"))),
		c.permit(access.Configure, "", rabbitmq.Write, c.exchangeAt("")))
}
