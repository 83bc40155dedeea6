//go:build unix

package system

import (
	"context"
	"math/rand/v2"
	"net"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
)

// dialAMQP connects to any broker as a client of RabbitMQ does.
func (t *torture) dialAMQP(r *rand.Rand) (*rabbit.Connection, *rabbit.Channel, error) {
	return t.brokers[r.IntN(len(t.brokers))].dialAMQP()
}

func (b *node) dialAMQP() (*rabbit.Connection, *rabbit.Channel, error) {
	conn, err := rabbit.DialConfig(b.amqpURL, rabbit.Config{
		Heartbeat: 2 * time.Second, Dial: func(network, address string) (net.Conn, error) {
			conn, err := net.DialTimeout(network, address, callWithin)
			if err == nil {
				err = conn.SetDeadline(time.Now().Add(callWithin)) // handshake timeout; the library clears it afterwards
			}
			return conn, err
		},
	})
	if err != nil {
		return nil, nil, err
	}
	ch, err := conn.Channel()
	if err != nil {
		_ = conn.CloseDeadline(time.Now().Add(time.Second))
	}
	return conn, ch, err
}

// byAMQP publishes to the exchange "all". Unconfirmed messages may or may not be stored.
func (p *publisher) byAMQP(ctx context.Context) {
	conn, ch, err := p.dialAMQP(p.r)
	if err != nil {
		return
	}
	defer func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) }()
	if ch.Confirm(false) != nil {
		return
	}
	confirms := map[string]*rabbit.DeferredConfirmation{}
	for range 1 + p.r.IntN(30) {
		m := p.message("all")
		confirm, err := ch.PublishWithDeferredConfirm("all", m.key, false, false, rabbit.Publishing{ContentType: "application/json", Body: []byte(m.name)})
		if err != nil {
			break
		}
		confirms[m.name] = confirm
	}
	ctx, cancel := context.WithTimeout(ctx, callWithin)
	defer cancel()
	for name, confirm := range confirms {
		if acked, err := confirm.WaitContext(ctx); err == nil && acked {
			p.responses.stored([]string{name}, nil)
		}
	}
}

// consumeAMQP consumes over AMQP for a while, and then disconnects with some messages still unacked.
func (t *torture) consumeAMQP(ctx context.Context, queue string, r *rand.Rand) {
	conn, ch, err := t.dialAMQP(r)
	if err != nil {
		t.pause(ctx, 20*time.Millisecond)
		return
	}
	defer func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) }()
	if ch.Qos(1+r.IntN(30), 0, false) != nil {
		return
	}
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return
	}
	for end := time.After(time.Duration(r.Int64N(int64(3 * time.Second)))); ; {
		select {
		case d, open := <-deliveries:
			if !open {
				return
			}
			if m := t.responses.publication(string(d.Body)); m == nil || m.key != d.RoutingKey {
				t.violation(0, "%s gave out %s with key %q by AMQP", queue, d.Body, d.RoutingKey)
			}
			t.responses.handedByAMQP(queue, string(d.Body))
			switch t.fate(r) {
			case acked:
				err = d.Ack(false)
			case retried, released:
				err = d.Nack(false, true)
			case died, discarded:
				err = d.Reject(false)
			case forgotten:
			}
			if err != nil {
				return
			}
		case <-end:
			return
		case <-ctx.Done():
			return
		}
	}
}
