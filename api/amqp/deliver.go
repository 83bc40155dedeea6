package amqp

import (
	"encoding/json"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore"
)

func (c *consumer) toOutgoing(deliveries []commands.Delivery) []outgoingMessage {
	list := make([]outgoingMessage, len(deliveries))
	for i := range deliveries {
		d := &deliveries[i]
		list[i] = outgoingMessage{
			delivered: delivered{from: &c.source, receipt: d.Receipt}, contentType: d.ContentType, headers: d.Headers,
			priority: d.Priority, redelivered: d.Redelivered, publishedTo: d.PublishedTo, key: d.RoutingKey, payload: d.Payload,
			quorum: c.quorum, attempt: d.Attempt, id: d.MessageID, causedBy: d.CausedBy,
		}
	}
	return list
}

// outgoingMessage is a message on its way to a client.
type outgoingMessage struct {
	delivered
	id            eventstore.MessageID
	causedBy      []eventstore.MessageID
	contentType   string
	headers       json.RawMessage
	priority      int
	redelivered   bool // the redelivered flag; propertiesOf may set it
	quorum        bool // the queue is a quorum queue
	attempt       int
	publishedTo   string // the Leat channel that the message was published to
	exchange, key string // exchange and routing key; propertiesOf sets the exchange
	payload       []byte
	addedHeaders  []codec.Field // headers that the broker adds
}

// maxWriteBytes is roughly how many bytes a consumer writes before it yields the connection to other consumers.
const maxWriteBytes = 128 << 10

// deliver sends messages as the prefetch window allows. It returns the unsent messages if the consumer ends or the
// window stays full until the timeout.
func (c *consumer) deliver(list []outgoingMessage, timeout time.Duration) (unsent []outgoingMessage) {
	until := time.Now().Add(timeout)
	for len(list) > 0 {
		room := c.await(until)
		if room <= 0 || c.hasReturned() {
			return list
		}
		n, size := 0, 0
		for n < len(list) && n < room && size < maxWriteBytes {
			size += len(list[n].payload) + 100
			n++
		}
		if n = c.send(list[:n]); n < 0 {
			c.connection.interrupt()
			<-c.ctx.Done()
			return list
		}
		if c.noAck {
			done := make([]settlement, n)
			for i := range done {
				done[i] = settlement{list[i].delivered, acked}
			}
			c.settle(done)
		}
		list = list[n:]
	}
	return nil
}

// await waits for room in the prefetch window, and returns the number of free slots.
func (c *consumer) await(until time.Time) int {
	if _, room := c.limit(); room > 0 && c.ctx.Err() == nil {
		return room
	}
	end := time.NewTimer(time.Until(until))
	defer end.Stop()
	for {
		select {
		case <-c.settled:
			if _, room := c.limit(); room > 0 {
				return room
			}
		case <-end.C:
			return 0
		case <-c.ctx.Done():
			return 0
		}
	}
}

// hasReturned reports whether the client has requeued a message since takeReturned.
func (c *consumer) hasReturned() bool {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	return c.hasRequeued
}

func (c *consumer) takeReturned() bool {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	returned := c.hasRequeued
	c.hasRequeued = false
	return returned
}

// limit returns the consumer's effective prefetch limit, and the number of free slots.
func (c *consumer) limit() (limit, room int) {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	room = c.freeSlots()
	return c.unsettled + c.uncommitted + room, room
}

// freeSlots returns the number of free slots in the prefetch window. The caller holds the channel's mu.
func (c *consumer) freeSlots() int {
	room := c.window - c.unsettled - c.uncommitted
	if ch := c.channel; ch.globalPrefetch > 0 && !c.noAck {
		shared := ch.globalPrefetch - len(ch.unacked) - ch.uncommitted
		for _, got := range ch.getSources { // messages from basic.get do not count against prefetch
			shared += got.unsettled + got.uncommitted
		}
		room = min(room, shared)
	}
	return max(room, 0)
}

// signal wakes the consumers after prefetch slots were freed. The caller holds mu.
func (ch *channel) signal() {
	for _, c := range ch.consumers {
		select {
		case c.settled <- struct{}{}:
		default:
		}
	}
}

// send sends messages until the channel's global prefetch is exhausted. It returns -1 if the client has disconnected.
func (c *consumer) send(list []outgoingMessage) (sent int) {
	sent = -1
	properties := make([][]byte, len(list))
	for i := range list {
		properties[i] = c.connection.propertiesOf(&list[i])
	}
	ch := c.channel
	c.connection.out.send(maxUnsent, func(b []byte) []byte {
		ch.mu.Lock()
		defer ch.mu.Unlock()
		for sent = 0; sent < len(list) && c.freeSlots() > 0; sent++ {
			m := &list[sent]
			b = appendMethod(b, ch.id, &codec.BasicDeliver{
				ConsumerTag: c.tag, DeliveryTag: ch.assignTag(m.delivered, c.noAck), Redelivered: m.redelivered, Exchange: m.exchange, RoutingKey: m.key,
			})
			b = codec.AppendContent(b, ch.id, properties[sent], m.payload, c.connection.frameMax)
		}
		return b
	})
	return sent
}

// assignTag gives a delivery its tag. The caller holds mu.
func (ch *channel) assignTag(d delivered, noAck bool) uint64 {
	ch.tag++
	if !noAck {
		ch.trackUnacked(ch.tag, d)
	}
	return ch.tag
}

// propertiesOf returns the properties of a message. It also finds the exchange from which the message came.
func (c *connection) propertiesOf(m *outgoingMessage) []byte {
	m.exchange = c.exchangeOf(m.publishedTo, m.from.queue)
	m.addCauses(c.server.LogID)
	list, err := c.encodeProperties(m)
	if err != nil { // AMQP cannot express the publisher's headers, so deliver without them
		c.server.Logger.Warn("send a message without its headers, which AMQP cannot express", "message", m.receipt.Message, "error", err)
		m.headers = nil
		list, _ = c.encodeProperties(m)
	}
	return list
}
