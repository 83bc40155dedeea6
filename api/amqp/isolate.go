package amqp

import (
	"context"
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
	return false, c.releaseUnsent(from, c.deliverAlone(list[n:n+1], from.QueueLease(), from.ProcessingTimeout()))
}

// Each wait of an isolation has a limit, because a client that acks in batches settles nothing until it gets more.
const (
	shortIsolation = 30 * time.Second // while the client has other deliveries
	longIsolation  = 5 * time.Minute  // while it has only the isolated one; a longer lease of the queue replaces this
)

// deliverAlone stops the connection's other deliveries, waits until the client has settled those that it has, sends one message,
// and waits until that is settled too. It returns the message if it has not sent it.
func (c *consumer) deliverAlone(one []outgoingMessage, lease, processingTimeout time.Duration) (unsent []outgoingMessage) {
	if !c.connection.isolating.CompareAndSwap(nil, c) {
		return one
	}
	defer c.connection.endIsolation()
	ctx, before := c.ctx, shortIsolation
	if processingTimeout > 0 { // it is running already, and a client that acks in batches needs its last tenth to fill one
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, processingTimeout-processingTimeout/10)
		defer cancel()
		before = min(before, processingTimeout/10)
	}
	c.awaitSettlements(ctx, before, func() bool { return c.connection.countPolicyDeliveries() == 0 })
	if unsent = c.deliver(one, slowClientThreshold); len(unsent) > 0 {
		return unsent
	}
	c.awaitSettlements(ctx, shortIsolation, c.isLastDeliverySettled)
	if c.connection.countPolicyDeliveries() == 1 {
		c.awaitSettlements(ctx, max(longIsolation, lease)-shortIsolation, c.isLastDeliverySettled)
	}
	return nil
}

// awaitSettlements waits until done reports true. It asks again whenever the client settles something.
func (c *consumer) awaitSettlements(ctx context.Context, limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for !done() {
		select {
		case <-c.settleSignal:
		case <-ctx.Done():
			return
		}
	}
}

// isLastDeliverySettled reports whether the client has settled the consumer's latest delivery, and no rollback can undo that.
func (c *consumer) isLastDeliverySettled() bool {
	c.channel.mu.Lock()
	defer c.channel.mu.Unlock()
	_, unacked := c.channel.unacked[c.lastTag]
	return !unacked && c.settledInTx == 0
}

// countPolicyDeliveries returns the number of unsettled deliveries from queues with usesPolicy.
func (c *connection) countPolicyDeliveries() (n int) {
	for _, ch := range c.listChannels() {
		sources := ch.deliverySources()
		ch.mu.Lock()
		for _, s := range sources {
			if s.usesPolicy {
				n += s.unackedCount + s.settledInTx
			}
		}
		ch.mu.Unlock()
	}
	return n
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
