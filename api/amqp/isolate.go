package amqp

import (
	"maps"
	"slices"
	"time"

	"leat/commands"
)

// When a worker dies, its oldest delivery loses an attempt (requeue.go). That may be a sound, slow message, while a later one has
// killed the worker. A growing backoff soon separates the two, but one that is shorter than the worker's restart never does. So a
// message that has lost an attempt in this way gets its last one alone: meanwhile, its connection has no other delivery from a
// queue with usesPolicy. If the worker dies then, the right message becomes a dead letter.

// needsIsolation reports whether a delivery has to be sent alone.
func (c *consumer) needsIsolation(from *commands.Consumer, d *commands.Delivery) bool {
	return d.Interrupted && c.usesPolicy && !c.noAck && from.MaxDeliveries() > 0 && d.Attempt >= from.MaxDeliveries()
}

// deliverBatch delivers messages up to the first that needs isolation, and that one alone. It releases those that it does
// not send, and reports whether it has sent all.
func (c *consumer) deliverBatch(from *commands.Consumer, deliveries []commands.Delivery) (all bool, err error) {
	n := 0
	for n < len(deliveries) && !c.needsIsolation(from, &deliveries[n]) {
		n++
	}
	list := c.toOutgoing(deliveries)
	if sent := n - len(c.deliver(list[:n], slowClientThreshold)); sent < n || n == len(list) {
		return sent == len(list), c.releaseUnsent(from, list[sent:])
	}
	if err := c.releaseUnsent(from, list[n+1:]); err != nil {
		return false, err
	}
	return false, c.releaseUnsent(from, c.deliverAlone(list[n:n+1], max(leaseDuration, from.QueueLease()), from.ProcessingTimeout()))
}

// deliverAlone stops the connection's other deliveries, waits until the client has settled those that it has, sends one message,
// and waits until that is settled too. Each wait has a limit, because a client that acks in batches settles nothing until it has
// more. It returns the message if it has not sent it.
func (c *consumer) deliverAlone(one []outgoingMessage, limit, processingTimeout time.Duration) (unsent []outgoingMessage) {
	if !c.connection.isolating.CompareAndSwap(nil, c) {
		return one
	}
	defer c.connection.endIsolation()
	before, after := limit, limit
	if processingTimeout > 0 { // it is running already, and only deliverLoop notices its end
		before = min(limit, processingTimeout/10)
		after = min(limit, processingTimeout-before)
	}
	c.awaitIdleConnection(before)
	if unsent = c.deliver(one, slowClientThreshold); len(unsent) == 0 {
		c.awaitIdleConnection(after)
	}
	return unsent
}

// awaitIdleConnection waits until the connection has no unsettled delivery from a queue with usesPolicy.
func (c *consumer) awaitIdleConnection(limit time.Duration) {
	end := time.NewTimer(limit)
	defer end.Stop()
	for slices.ContainsFunc(c.connection.listChannels(), (*channel).hasPolicyDeliveries) {
		select {
		case <-c.settleSignal:
		case <-end.C:
			return
		case <-c.ctx.Done():
			return
		}
	}
}

func (ch *channel) hasPolicyDeliveries() bool {
	sources := ch.deliverySources()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return slices.ContainsFunc(sources, func(s *deliverySource) bool { return s.usesPolicy && s.unackedCount+s.settledInTx > 0 })
}

// yieldsToIsolation reports whether the consumer has to wait, because another one is delivering a message alone.
func (c *consumer) yieldsToIsolation() bool {
	other := c.connection.isolating.Load()
	return other != nil && other != c && c.usesPolicy && !c.noAck
}

func (c *connection) endIsolation() {
	c.isolating.Store(nil)
	for _, ch := range c.listChannels() {
		ch.mu.Lock()
		ch.wakeConsumers()
		ch.mu.Unlock()
	}
}

func (c *connection) listChannels() []*channel {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.channels))
}
