package amqp

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// directReplyQueue is the pseudo-queue of RabbitMQ's direct reply-to.
const directReplyQueue = "amq.rabbitmq.reply-to"

// batchesArgument is the consumer argument that asks for several messages of a FIFO key at a time. An AMQP client cannot release
// the later ones when one fails, so by default it gets a key's next message only once the one before is settled.
const batchesArgument = "leat-batches"

// consumer pushes the messages of a queue or stream to a client.
type consumer struct {
	deliverySource
	channel           *channel
	tag               string
	noAck             bool
	exclusive         bool
	arguments         codec.Table
	onQuorumQueue     bool
	prefetch          int           // prefetch limit
	settleSignal      chan struct{} // signaled when the client settles messages
	queueID           domain.ChannelID
	vhost             string          // virtual host recorded with the queue
	onAutoDeleteQueue bool            // the queue is auto-delete
	ctx               context.Context //nolint:containedctx // of the consumer, not of a call
	stop              context.CancelFunc
	ended             chan struct{}
}

func (ch *channel) consume(m *codec.BasicConsume) error {
	if m.Queue == directReplyQueue {
		return ch.consumeReplies(m)
	}
	ch.mu.Lock()
	known := ch.consumers[m.ConsumerTag] != nil
	ch.mu.Unlock()
	if known {
		return newFault(notAllowed, "attempt to reuse consumer tag '%s'", m.ConsumerTag)
	}
	found, err := ch.queueToConsume(m.Queue)
	if err != nil {
		return err
	}
	c := &consumer{
		deliverySource: deliverySource{connection: ch.connection, queueChannelName: found.Name}, channel: ch, tag: m.ConsumerTag, noAck: m.NoAck,
		queueID: found.ID, vhost: parseAttributes(found.AMQP).VHost, onAutoDeleteQueue: found.Kind == spec.Queue && parseAttributes(found.AMQP).AutoDelete,
		exclusive: m.Exclusive, arguments: m.Arguments, onQuorumQueue: isQuorum(found), ended: make(chan struct{}), settleSignal: make(chan struct{}, 1),
	}
	ch.connection.warnAboutArguments(found.Name, consumerWarnings(m.Arguments))
	c.tracksCauses = m.Arguments.Get(causeTrackingArgument) == true
	c.usesPolicy = found.Kind == spec.Queue && found.AMQP == nil
	if c.tag == "" {
		c.tag = "amq.ctag-" + rand.Text()
	}
	c.ctx, c.stop = context.WithCancel(ch.connection.sessionCtx)
	run, err := c.prepareDeliveryLoop(m, found)
	if err != nil {
		c.stop()
		return err
	}
	ch.mu.Lock()
	ch.consumers[c.tag] = c
	ch.mu.Unlock()
	_ = ch.reply(m.NoWait, &codec.BasicConsumeOK{ConsumerTag: c.tag})
	go func() {
		defer close(c.ended)
		if err := recoverPanic(run); c.ctx.Err() == nil {
			c.endWithError(err)
		}
	}()
	return nil
}

// queueToConsume finds the queue that a method names, and checks that the client may take its messages.
func (ch *channel) queueToConsume(queue string) (found commands.Declared, err error) {
	name, err := ch.queueNameOrDefault(queue)
	if err != nil {
		return found, err
	}
	err = ch.connection.retryWhileUnavailable(func(ctx context.Context) error {
		if found, err = ch.findQueue(ctx, name); err != nil {
			return err
		}
		if err := ch.connection.authorizeConsume(found.Name); err != nil {
			return err
		}
		return ch.auditRead(ctx, "amqp", found.Name)
	})
	return found, err
}

// prepareDeliveryLoop returns the function that runs the consumer.
func (c *consumer) prepareDeliveryLoop(m *codec.BasicConsume, found commands.Declared) (run func() error, err error) {
	batches, isBoolean := m.Arguments.Get(batchesArgument).(bool)
	if !isBoolean && m.Arguments.Get(batchesArgument) != nil {
		return nil, newFault(preconditionFailed, "invalid arg '%s' for %s: it must be a boolean", batchesArgument, c.connection.queueAddress(m.Queue))
	}
	if c.prefetch = c.channel.consumerPrefetch; c.prefetch == 0 || m.NoAck {
		c.prefetch = maxUnacked
	}
	if found.Kind == spec.Stream {
		return c.subscribeToStream(m, c.prefetch)
	}
	priority, _ := integerOf(m.Arguments.Get("x-priority"))
	single := parseAttributes(found.AMQP).Arguments["x-single-active-consumer"] == true
	if single && m.Exclusive {
		return nil, newFault(accessRefused, "queue '%s' in vhost '%s' has a single active consumer, so none can be exclusive", m.Queue, c.connection.vhost)
	}
	prefetch := c.prefetch
	if shared := c.channel.globalPrefetch; shared > 0 && !m.NoAck {
		prefetch = min(prefetch, shared)
	}
	request := commands.ConsumeRequest{
		Queue: found.Name, Consumer: c.connection.actor, Client: c.connection.conn.RemoteAddr().String(),
		Prefetch: prefetch, Lease: leaseDuration, Held: true, Exclusive: m.Exclusive, Priority: int(priority), Single: single,
		OnePerKey: !batches && !m.NoAck, // with no-ack, sending a message settles it
	}
	var opened *commands.Consumer
	err = c.connection.retryWhileUnavailable(func(ctx context.Context) error {
		opened, err = c.connection.server.Commands.Consume(ctx, request)
		return err
	})
	if hasCode(err, domain.QueueInUse) {
		err = newFault(accessRefused, "queue '%s' in vhost '%s' in exclusive use", m.Queue, c.connection.vhost)
	}
	if err != nil {
		return nil, err
	}
	c.handle = queueHandle{opened}
	opened.OnRevoke(func(r commands.Revocation) {
		if r.TimedOut {
			go c.channel.closeOnAckTimeout(opened.ProcessingTimeout())
		}
	})
	opened.OnTimeoutChange(func() { _ = opened.Hold(c.connection.workCtx) }) // ignore an error: the periodic lease extension retries and logs it
	if opened.Independent() {
		c.maxBufferedAcks = prefetch / 4
	}
	return func() error {
		defer opened.Stop()
		return c.deliverLoop(opened)
	}, nil
}

// maxUnacked limits the unacked messages of a client that sets no prefetch.
const maxUnacked = 65_535

const idleWaitTimeout = time.Hour

// deliverLoop delivers messages until the consumer ends. For a fast client it reads ahead: beyond the prefetch limit, it
// leases as many messages as the client settles in a short interval (readAheadWindow), and sends them as the prefetch window
// allows. These extra messages are released to other consumers if the client slows down or requeues an earlier message.
func (c *consumer) deliverLoop(from *commands.Consumer) error {
	var (
		last  time.Time // time of the last batch
		count int       // size of the last batch
		ahead int       // messages to lease beyond the prefetch limit
	)
	for {
		if c.takeRequeuedFlag() {
			c.flushAndWait()
		}
		limit, room := c.prefetchAndFreeSlots()
		prefetch := limit + ahead
		wait := idleWaitTimeout
		// Wait here if the prefetch window is full for a reason that the underlying queue consumer cannot see: the AMQP
		// channel's global prefetch, unacked messages whose leases were revoked, or another consumer's isolated delivery.
		if room == 0 && (limit < c.prefetch || ahead == 0 && len(from.Outstanding()) < limit) {
			found, err := c.awaitSlotOrCheckQueue()
			if err != nil || c.ctx.Err() != nil {
				return err
			}
			if found {
				continue
			}
			// Fetch no messages; call Next only to learn of a processing timeout or a disconnect.
			prefetch = 0
			wait = 0
			count = 0
		}
		from.SetPrefetch(prefetch)
		deliveries, err := from.Next(c.ctx, wait)
		if isTemporary(err) {
			continue // no busy loop: Next backs off before it returns the same error again
		}
		if err != nil {
			return err
		}
		if err := c.connection.authorizeConsume(c.queueChannelName); err != nil { // check again, because the right may have been revoked
			_ = c.releaseUnsent(from, c.toOutgoing(deliveries)) // if this fails, closing the consumer releases them
			return err
		}
		now := time.Now()
		ahead = int(min(float64(count)*readAheadWindow.Seconds()/now.Sub(last).Seconds(), maxReadAhead))
		last = now
		count = len(deliveries)
		if all, err := c.deliverBatch(from, deliveries); !all {
			ahead = 0
			if err != nil || c.ctx.Err() != nil {
				return err
			}
		}
	}
}

func (c *consumer) releaseUnsent(from *commands.Consumer, unsent []outgoingMessage) error {
	if len(unsent) == 0 {
		return nil
	}
	list := make([]settlement, len(unsent))
	for i := range unsent {
		list[i].unackedDelivery = unsent[i].unackedDelivery
	}
	return c.connection.retrySettle(func(ctx context.Context) error {
		return c.settleEvenIfExpired(ctx, list, func() error { return lostLeaseAsError(from.ReleaseUnsent(ctx, receiptStrings(list))) })
	})
}

const (
	readAheadWindow     = 30 * time.Millisecond
	slowClientThreshold = 100 * time.Millisecond
	maxReadAhead        = 500
)

// endWithError ends a consumer whose queue is gone, whose user has lost the right to it, or that an operator has disconnected.
func (c *consumer) endWithError(err error) {
	if !hasCode(err, domain.ChannelNotFound) && !hasCode(err, api.Forbidden) && !hasCode(err, domain.ConsumerDisconnected) &&
		!hasCode(err, domain.ShuttingDown) && !errors.Is(err, context.Canceled) {
		c.connection.server.Logger.Error("an AMQP consumer failed", "client", c.connection.name, "queue", c.queueChannelName, "error", err)
	}
	ch := c.channel
	ch.flushHeldRejects()
	ch.mu.Lock()
	delete(ch.consumers, c.tag)
	// Keep the consumer open while it has unacked messages, because closing it would release them without counting the
	// attempt.
	holds := c.unackedCount > 0 && !hasCode(err, domain.ChannelNotFound)
	if holds {
		ch.cancelledConsumers = append(ch.cancelledConsumers, c)
	}
	ch.mu.Unlock()
	if c.connection.hasCapability("consumer_cancel_notify") {
		c.connection.sendMethod(ch.id, &codec.BasicCancel{ConsumerTag: c.tag, NoWait: true})
	}
	if !holds {
		c.close()
	}
}

func (c *consumer) close() {
	c.handle.close()
	c.autoDeleteQueueIfLast()
}

// autoDeleteQueueIfLast deletes an auto-delete queue if this was its last consumer.
func (c *consumer) autoDeleteQueueIfLast() {
	if c.onAutoDeleteQueue {
		c.onAutoDeleteQueue = false
		c.connection.autoDeleteQueue(c.queueChannelName, c.queueID)
	}
}

func (ch *channel) cancelConsumer(m *codec.BasicCancel) error {
	ch.mu.Lock()
	c := ch.consumers[m.ConsumerTag]
	ch.mu.Unlock()
	if c != nil {
		c.stop()
		<-c.ended
		ch.mu.Lock()
		delete(ch.consumers, c.tag)
		ch.cancelledConsumers = append(ch.cancelledConsumers, c)
		ch.mu.Unlock()
		ch.closeDrainedConsumers()
		c.autoDeleteQueueIfLast()
		if ch.connection.queueName(c.queueChannelName) == ch.replyQueue {
			ch.replyQueue = ""
			ch.lastProperties = propertiesCache{}
		}
	}
	return ch.reply(m.NoWait, &codec.BasicCancelOK{ConsumerTag: m.ConsumerTag})
}

// closeDrainedConsumers closes the cancelled consumers that have no unacked messages left.
func (ch *channel) closeDrainedConsumers() {
	if ch.tx != nil { // keep cancelled consumers: the transaction may still settle their messages
		return
	}
	var done []*consumer
	ch.mu.Lock()
	ch.cancelledConsumers = slices.DeleteFunc(ch.cancelledConsumers, func(c *consumer) bool {
		if c.unackedCount == 0 {
			done = append(done, c)
		}
		return c.unackedCount == 0
	})
	ch.mu.Unlock()
	for _, c := range done {
		c.close()
	}
}
