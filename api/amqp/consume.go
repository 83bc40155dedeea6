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
	"leat/eventstore"
)

// directReplies is the pseudo-queue of RabbitMQ's direct reply-to.
const directReplies = "amq.rabbitmq.reply-to"

// consumer pushes the messages of a queue or stream to a client.
type consumer struct {
	source
	channel   *channel
	tag       string
	noAck     bool
	exclusive bool
	arguments codec.Table
	quorum    bool
	window    int           // prefetch limit
	settled   chan struct{} // signaled when the client settles messages
	queueID   eventstore.ChannelID
	vhost     string          // virtual host recorded with the queue
	temporary bool            // the queue is auto-delete
	ctx       context.Context //nolint:containedctx // of the consumer, not of a call
	stop      context.CancelFunc
	ended     chan struct{}
}

func (ch *channel) consume(m *codec.BasicConsume) error {
	if m.Queue == directReplies {
		return ch.consumeReplies(m)
	}
	ch.mu.Lock()
	known := ch.consumers[m.ConsumerTag] != nil
	ch.mu.Unlock()
	if known {
		return refuse(notAllowed, "attempt to reuse consumer tag '%s'", m.ConsumerTag)
	}
	found, err := ch.queueToConsume(m.Queue)
	if err != nil {
		return err
	}
	c := &consumer{
		source: source{connection: ch.connection, queue: found.Name}, channel: ch, tag: m.ConsumerTag, noAck: m.NoAck,
		queueID: found.ID, vhost: attributesOf(found.AMQP).VHost, temporary: found.Kind == commands.Queue && attributesOf(found.AMQP).AutoDelete,
		exclusive: m.Exclusive, arguments: m.Arguments, quorum: isQuorum(found), ended: make(chan struct{}), settled: make(chan struct{}, 1),
	}
	c.causes = m.Arguments.Get(causesArgument) == true
	if c.tag == "" {
		c.tag = "amq.ctag-" + rand.Text()
	}
	c.ctx, c.stop = context.WithCancel(ch.connection.sessionCtx)
	run, err := c.begin(m, found)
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
	name, err := ch.queueOf(queue)
	if err != nil {
		return found, err
	}
	err = ch.connection.retryWhileUnavailable(func(ctx context.Context) error {
		if found, err = ch.findQueue(ctx, name); err != nil {
			return err
		}
		if err := ch.connection.allowConsume(found.Name); err != nil {
			return err
		}
		return ch.auditRead(ctx, "amqp", found.Name)
	})
	return found, err
}

// begin returns the function that runs the consumer.
func (c *consumer) begin(m *codec.BasicConsume, found commands.Declared) (run func() error, err error) {
	if c.window = c.channel.prefetch; c.window == 0 || m.NoAck {
		c.window = maxUnacked
	}
	if found.Kind == commands.Stream {
		return c.subscribe(m, c.window)
	}
	priority, _ := integerOf(m.Arguments.Get("x-priority"))
	single := attributesOf(found.AMQP).Arguments["x-single-active-consumer"] == true
	if single && m.Exclusive {
		return nil, refuse(accessRefused, "queue '%s' in vhost '%s' has a single active consumer, so none can be exclusive", m.Queue, c.connection.vhost)
	}
	prefetch := c.window
	if shared := c.channel.globalPrefetch; shared > 0 && !m.NoAck {
		prefetch = min(prefetch, shared)
	}
	request := commands.ConsumeRequest{
		Queue: found.Name, Consumer: c.connection.actor, Client: c.connection.conn.RemoteAddr().String(),
		Prefetch: prefetch, Lease: lease, Exclusive: m.Exclusive, Priority: int(priority), Single: single,
	}
	var opened *commands.Consumer
	err = c.connection.retryWhileUnavailable(func(ctx context.Context) error {
		opened, err = c.connection.server.Commands.Consume(ctx, request)
		return err
	})
	if isCode(err, eventstore.QueueInUse) {
		err = refuse(accessRefused, "queue '%s' in vhost '%s' in exclusive use", m.Queue, c.connection.vhost)
	}
	if err != nil {
		return nil, err
	}
	c.handle = queueHandle{opened}
	opened.OnRevoke(func(r commands.Revocation) {
		if r.TimedOut {
			go c.channel.timeOut(opened.ProcessingTimeout())
		}
	})
	opened.OnTimeoutChange(func() { _ = opened.Hold(c.connection.workCtx) }) // ignore an error: the periodic lease extension retries and logs it
	if opened.Independent() {
		c.linger = prefetch / 4
	}
	return func() error {
		defer opened.Stop()
		return c.push(opened)
	}, nil
}

// maxUnacked limits the unacked messages of a client that sets no prefetch.
const maxUnacked = 65_535

const idleWait = time.Hour

// push delivers messages until the consumer ends. For a fast client it reads ahead: beyond the prefetch limit, it
// leases as many messages as the client settles in a short interval (readAheadWindow), and sends them as the prefetch window
// allows. These extra messages are released to other consumers if the client slows down or requeues an earlier message.
func (c *consumer) push(from *commands.Consumer) error {
	var (
		last  time.Time // time of the last batch
		count int       // size of the last batch
		ahead int       // messages to lease beyond the prefetch limit
	)
	for {
		if c.takeReturned() {
			c.finish()
		}
		limit, room := c.limit()
		prefetch, wait := limit+ahead, idleWait
		// Wait here if the prefetch window is full for a reason that the underlying queue consumer cannot see: the AMQP
		// channel's global prefetch, or unacked messages whose leases were revoked.
		if room == 0 && (limit < c.window || ahead == 0 && len(from.Outstanding()) < limit) {
			found, err := c.awaitRoom()
			if err != nil || c.ctx.Err() != nil {
				return err
			}
			if found {
				continue
			}
			prefetch, wait, count = 0, 0, 0 // fetch no messages; call Next only to learn of a processing timeout or a disconnect
		}
		from.SetPrefetch(prefetch)
		deliveries, err := from.Next(c.ctx, wait)
		if isTemporary(err) {
			continue // no busy loop: Next backs off before it returns the same error again
		}
		if err == nil {
			err = c.connection.allowConsume(c.queue) // check again, because the right to consume may have been revoked
		}
		if err != nil {
			return err
		}
		now := time.Now()
		ahead = int(min(float64(count)*readAheadWindow.Seconds()/now.Sub(last).Seconds(), maxReadAhead))
		last, count = now, len(deliveries)
		if unsent := c.deliver(c.toOutgoing(deliveries), slowClientThreshold); len(unsent) > 0 {
			ahead = 0
			if err := c.releaseUnsent(from, unsent); err != nil || c.ctx.Err() != nil {
				return err
			}
		}
	}
}

func (c *consumer) releaseUnsent(from *commands.Consumer, unsent []outgoingMessage) error {
	receipts := make([]string, len(unsent))
	for i := range unsent {
		receipts[i] = unsent[i].receipt.String()
	}
	return c.connection.retrySettle(func(ctx context.Context) error { _, err := from.Release(ctx, receipts); return err })
}

const (
	readAheadWindow     = 30 * time.Millisecond
	slowClientThreshold = 100 * time.Millisecond
	maxReadAhead        = 500
)

// endWithError ends a consumer whose queue is gone, whose user has lost the right to it, or that an operator has disconnected.
func (c *consumer) endWithError(err error) {
	if !isCode(err, eventstore.ChannelNotFound) && !isCode(err, api.Forbidden) && !isCode(err, eventstore.ConsumerDisconnected) &&
		!isCode(err, eventstore.ShuttingDown) && !errors.Is(err, context.Canceled) {
		c.connection.server.Logger.Error("an AMQP consumer failed", "client", c.connection.name, "queue", c.queue, "error", err)
	}
	ch := c.channel
	ch.mu.Lock()
	delete(ch.consumers, c.tag)
	// Keep the consumer open while it has unacked messages, because closing it would release them without counting the
	// attempt.
	holds := c.unsettled > 0 && !isCode(err, eventstore.ChannelNotFound)
	if holds {
		ch.cancelled = append(ch.cancelled, c)
	}
	ch.mu.Unlock()
	if c.connection.hasCapability("consumer_cancel_notify") {
		c.connection.reply(ch.id, &codec.BasicCancel{ConsumerTag: c.tag, NoWait: true})
	}
	if !holds {
		c.close()
	}
}

func (c *consumer) close() {
	c.handle.close()
	c.leave()
}

// leave deletes an auto-delete queue if this was its last consumer.
func (c *consumer) leave() {
	if c.temporary {
		c.temporary = false
		c.connection.deleteAutoDelete(c.queue, c.queueID)
	}
}

func (ch *channel) cancel(m *codec.BasicCancel) error {
	ch.mu.Lock()
	c := ch.consumers[m.ConsumerTag]
	ch.mu.Unlock()
	if c != nil {
		c.stop()
		<-c.ended
		ch.mu.Lock()
		delete(ch.consumers, c.tag)
		ch.cancelled = append(ch.cancelled, c)
		ch.mu.Unlock()
		ch.closeDrainedConsumers()
		c.leave()
		if ch.connection.queueName(c.queue) == ch.replies {
			ch.replies, ch.lastContent = "", lastContent{}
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
	ch.cancelled = slices.DeleteFunc(ch.cancelled, func(c *consumer) bool {
		if c.unsettled == 0 {
			done = append(done, c)
		}
		return c.unsettled == 0
	})
	ch.mu.Unlock()
	for _, c := range done {
		c.close()
	}
}
