package amqp

import (
	"slices"
	"time"

	"leat/api/amqp/internal/codec"
)

// deathsHeader has the history of a dead letter, newest first.
const deathsHeader = "leat-deaths"

// deathReasons translates the reasons of Leat.
var deathReasons = map[string]string{"expired": "expired", "queue_full": "maxlen", "retries_exhausted": "delivery_limit"}

// addDeaths adds the headers by which clients of RabbitMQ know a dead letter. Then the message comes from the exchange that
// got it last.
func (c *connection) addDeaths(p *codec.Properties, headers codec.Table, m *outgoing) {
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
	p.Headers = append(p.Headers, codec.Field{Name: "x-death", Value: list})
	for _, name := range []string{"exchange", "queue", "reason"} {
		p.Headers = append(p.Headers,
			codec.Field{Name: "x-first-death-" + name, Value: first.Get(name)}, codec.Field{Name: "x-last-death-" + name, Value: newest.Get(name)})
	}
	p.Expiration = ""             // it has had its effect
	if headers.Get("CC") == nil { // the keys have ended with the first x-dead-letter-routing-key
		p.Headers = slices.DeleteFunc(p.Headers, func(f codec.Field) bool { return f.Name == "CC" })
	}
}

func (c *connection) deathOf(death codec.Table, queue, exchange string) codec.Table {
	text := func(name string) string { s, _ := death.Get(name).(string); return s }
	reason := deathReasons[text("reason")]
	if reason == "" {
		reason = "rejected"
	}
	count := int64(1)
	if n, ok := death.Get("count").(int32); ok {
		count = int64(n)
	}
	at, _ := time.Parse(time.RFC3339, text("at")) // of Leat's own making
	return codec.Table{
		{Name: "count", Value: count},
		{Name: "reason", Value: reason},
		{Name: "queue", Value: c.queueName(queue)},
		{Name: "time", Value: codec.Timestamp(at.Unix())},
		{Name: "exchange", Value: exchange},
		{Name: "routing-keys", Value: death.Get("keys")},
	}
}
