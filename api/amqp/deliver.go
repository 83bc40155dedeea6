package amqp

import (
	"encoding/json"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore/domain"
)

func (c *consumer) toOutgoing(deliveries []commands.Delivery) []outgoingMessage {
	list := make([]outgoingMessage, len(deliveries))
	for i := range deliveries {
		d := &deliveries[i]
		list[i] = outgoingMessage{
			unackedDelivery: unackedDelivery{source: &c.deliverySource, receipt: d.Receipt, priority: d.Priority}, contentType: d.ContentType,
			headers: d.Headers, redelivered: d.Redelivered, publishedTo: d.PublishedTo, routingKey: d.RoutingKey, payload: d.Payload,
			fromQuorumQueue: c.onQuorumQueue, fromOwnQueue: c.usesPolicy, attempt: d.Attempt, id: d.MessageID, causedBy: d.CausedBy,
		}
	}
	return list
}

// outgoingMessage is a message on its way to a client.
type outgoingMessage struct {
	unackedDelivery
	id                   domain.MessageID
	causedBy             []domain.MessageID
	contentType          string
	headers              json.RawMessage
	redelivered          bool // the redelivered flag; prepareProperties may set it
	fromQuorumQueue      bool // the queue is a quorum queue
	fromOwnQueue         bool // the queue was not declared over AMQP
	attempt              int
	publishedTo          string // the Leat channel that the message was published to
	exchange, routingKey string // exchange and routing key; prepareProperties sets the exchange, and may replace the key
	payload              []byte
	addedHeaders         []codec.Field // headers that the broker adds
}

// maxBytesBeforeYield is roughly how many bytes a consumer writes before it yields the connection to other consumers.
const maxBytesBeforeYield = 128 << 10

// deliver sends messages as the prefetch window allows. It returns the unsent messages if the consumer ends, the
// window stays full until the timeout, or the next message was taken back while it waited for a slow link.
func (c *consumer) deliver(list []outgoingMessage, timeout time.Duration) (unsent []outgoingMessage) {
	until := time.Now().Add(timeout)
	for len(list) > 0 {
		room := c.awaitFreeSlots(until)
		if room <= 0 || c.peekRequeuedFlag() || !c.handle.holds(list[0].unackedDelivery) {
			return list
		}
		n, size := 0, 0
		for n < len(list) && n < room && size < maxBytesBeforeYield {
			size += len(list[n].payload) + 100
			n++
		}
		if n = c.send(list[:n]); n < 0 {
			c.connection.interruptIO()
			<-c.ctx.Done()
			return list
		}
		if c.noAck {
			done := make([]settlement, n)
			for i := range done {
				done[i] = settlement{list[i].unackedDelivery, acked}
			}
			c.storeByKind(done)
		}
		list = list[n:]
	}
	return nil
}

// awaitFreeSlots waits for room in the prefetch window, and returns the number of free slots.
func (c *consumer) awaitFreeSlots(until time.Time) int {
	if _, room := c.prefetchAndFreeSlots(); room > 0 && c.ctx.Err() == nil {
		return room
	}
	end := time.NewTimer(time.Until(until))
	defer end.Stop()
	for {
		select {
		case <-c.settleSignal:
			if _, room := c.prefetchAndFreeSlots(); room > 0 {
				return room
			}
		case <-end.C:
			return 0
		case <-c.ctx.Done():
			return 0
		}
	}
}

// peekRequeuedFlag reports whether the client has requeued a message since takeRequeuedFlag.
func (c *consumer) peekRequeuedFlag() bool {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	return c.hasRequeued
}

func (c *consumer) takeRequeuedFlag() bool {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	returned := c.hasRequeued
	c.hasRequeued = false
	return returned
}

// prefetchAndFreeSlots returns the consumer's effective prefetch limit, and the number of free slots.
func (c *consumer) prefetchAndFreeSlots() (limit, room int) {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	room = c.freeSlotCount()
	return c.unackedCount + c.settledInTx + room, room
}

// freeSlotCount returns the number of free slots in the prefetch window. The caller holds the channel's mu.
func (c *consumer) freeSlotCount() int {
	if c.yieldsToIsolation() {
		return 0
	}
	room := c.prefetch - c.unackedCount - c.settledInTx
	if ch := c.channel; ch.globalPrefetch > 0 && !c.noAck {
		shared := ch.globalPrefetch - len(ch.unacked) - ch.settledInTx
		for _, got := range ch.basicGetSources { // messages from basic.get do not count against prefetch
			shared += got.unackedCount + got.settledInTx
		}
		room = min(room, shared)
	}
	return max(room, 0)
}

// wakeConsumers wakes the consumers after prefetch slots were freed. The caller holds mu.
func (ch *channel) wakeConsumers() {
	for _, c := range ch.consumers {
		c.wake()
	}
	if c := ch.connection.isolating.Load(); c != nil { // it waits for the settlements of all channels
		c.wake()
	}
}

func (c *consumer) wake() {
	select {
	case c.settleSignal <- struct{}{}:
	default:
	}
}

// send sends messages until the channel's global prefetch is exhausted. It returns -1 if the client has disconnected.
func (c *consumer) send(list []outgoingMessage) (sent int) {
	sent = -1
	properties := make([][]byte, len(list))
	for i := range list {
		properties[i] = c.connection.prepareProperties(&list[i])
	}
	ch := c.channel
	c.connection.out.send(maxUnsentBytes, func(b []byte) []byte {
		ch.mu.Lock()
		defer ch.mu.Unlock()
		for sent = 0; sent < len(list) && c.freeSlotCount() > 0; sent++ {
			m := &list[sent]
			b = appendMethod(b, ch.id, &codec.BasicDeliver{
				ConsumerTag: c.tag, DeliveryTag: ch.assignTag(m.unackedDelivery, c.noAck), Redelivered: m.redelivered, Exchange: m.exchange, RoutingKey: m.routingKey,
			})
			b = codec.AppendContent(b, ch.id, properties[sent], m.payload, c.connection.frameMax)
		}
		return b
	})
	return sent
}

// assignTag gives a delivery its tag. The caller holds mu.
func (ch *channel) assignTag(d unackedDelivery, noAck bool) uint64 {
	ch.lastDeliveryTag++
	d.source.lastTag = ch.lastDeliveryTag
	if !noAck {
		ch.trackUnacked(ch.lastDeliveryTag, d)
	}
	return ch.lastDeliveryTag
}

// prepareProperties returns the properties of a message. It also finds the exchange from which the message came.
func (c *connection) prepareProperties(m *outgoingMessage) []byte {
	m.exchange = c.sourceExchangeName(m.publishedTo, m.source.queueChannelName)
	m.addCauseHeaders(c.server.LogID)
	list, err := c.encodeProperties(m)
	if err != nil { // AMQP cannot express the publisher's headers, so deliver without them
		c.server.Logger.Warn("send a message without its headers, which AMQP cannot express", "message", m.receipt.Message, "error", err)
		m.headers = nil
		list, _ = c.encodeProperties(m)
	}
	return list
}
