package amqp

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"leat/api/amqp/internal/codec"
)

// channel is an AMQP channel, a session within a connection. The fields declared before the mutex belong to the
// goroutine that reads the connection.
type channel struct {
	connection        *connection
	id                uint16
	confirmMode       bool
	publishSeq        uint64           // number of publishes since confirm.select
	tx                *transaction     // nil unless in transaction mode
	consumerPrefetch  int              // prefetch limit for new consumers; 0: no limit
	lastDeclaredQueue string           // last declared queue, the default for an empty name
	replyQueue        string           // queue for direct replies, if the client has one
	partialMessage    *incomingMessage // message whose content is being received
	lastProperties    propertiesCache
	chargedBytes      int64        // bytes of the memory budget held by the incomplete message and the open transaction
	bodyIdleTicks     atomic.Int32 // detects a stalled message body: 0 if idle, else 1 + seconds since the last frame

	mu                 sync.Mutex
	closing            bool                       // channel.close was sent, and close-ok is pending
	globalPrefetch     int                        // global prefetch, shared by all consumers; 0: no limit
	consumers          map[string]*consumer       // active consumers by consumer tag
	cancelledConsumers []*consumer                // cancelled consumers that still have unacked messages
	basicGetSources    map[string]*deliverySource // queues from which basic.get has taken messages
	lastDeliveryTag    uint64                     // last delivery tag
	minUnackedTag      uint64                     // lower bound of the tags in unacked
	unacked            map[uint64]unackedDelivery
	settledInTx        int // deliveries settled in the open transaction, over all consumers and basic.get
	requeues           requeues
}

// transaction buffers publishes and settlements until tx.commit.
type transaction struct {
	publishes   []*incomingMessage
	settlements []channelSettlement
}

func newChannel(c *connection, id uint16) *channel {
	return &channel{
		connection: c, id: id, minUnackedTag: 1, consumers: map[string]*consumer{}, basicGetSources: map[string]*deliverySource{}, unacked: map[uint64]unackedDelivery{},
	}
}

func (ch *channel) isClosing() bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.closing
}

// handleMethod handles an AMQP method.
func (ch *channel) handleMethod(m codec.Method) error {
	switch m := m.(type) {
	case *codec.BasicPublish:
		return ch.beginPublish(m)
	case *codec.BasicAck:
		return ch.settle(m.DeliveryTag, m.Multiple, acked)
	case *codec.BasicNack:
		return ch.settle(m.DeliveryTag, m.Multiple, returned.orRejected(m.Requeue))
	case *codec.BasicReject:
		return ch.settle(m.DeliveryTag, false, failed.orRejected(m.Requeue))
	case *codec.BasicQos:
		return ch.handleBasicQos(m)
	case *codec.ChannelOpen:
		return newFault(channelError, "second 'channel.open' seen")
	case *codec.ConfirmSelect:
		if ch.tx != nil {
			return newFault(preconditionFailed, "cannot switch from tx to confirm mode")
		}
		ch.confirmMode = true
		return ch.reply(m.NoWait, &codec.ConfirmSelectOK{})
	case *codec.ChannelFlow:
		if !m.Active {
			return newFault(notImplemented, "active=false")
		}
		return ch.reply(false, &codec.ChannelFlowOK{Active: true})
	case *codec.ChannelFlowOK:
		return nil
	case *codec.BasicCancel:
		ch.resolveHeldRejects(m.ConsumerTag)
	default:
		ch.resolveHeldRejects("")
	}
	ch.flushAndWait() // store earlier publishes and acks first, since this method may depend on them
	if ch.isClosing() {
		return ch.handleWhileClosing(m)
	}
	return ch.handleAfterFlush(m)
}

// handleAfterFlush handles a method after the publishes and settlements before it have finished.
func (ch *channel) handleAfterFlush(m codec.Method) error {
	stripNameLineBreaks(m)
	switch m := m.(type) {
	case *codec.ExchangeDeclare:
		return ch.declareExchange(m)
	case *codec.ExchangeDelete:
		return ch.deleteExchange(m)
	case *codec.ExchangeBind:
		return ch.bind(m.Source, m.Destination, true, m.RoutingKey, m.Arguments, m.NoWait, &codec.ExchangeBindOK{})
	case *codec.ExchangeUnbind:
		return ch.unbind(m.Source, m.Destination, true, m.RoutingKey, m.Arguments, m.NoWait, &codec.ExchangeUnbindOK{})
	case *codec.QueueDeclare:
		if err := ch.connection.authorizeDeadLettering(m); err != nil {
			return err
		}
		return ch.declareQueue(m)
	case *codec.QueueDelete:
		return ch.deleteQueue(m)
	case *codec.QueuePurge:
		return ch.purgeQueue(m)
	case *codec.QueueBind:
		return ch.bind(m.Exchange, m.Queue, false, m.RoutingKey, m.Arguments, m.NoWait, &codec.QueueBindOK{})
	case *codec.QueueUnbind:
		return ch.unbind(m.Exchange, m.Queue, false, m.RoutingKey, m.Arguments, false, &codec.QueueUnbindOK{})
	case *codec.BasicConsume:
		if err := ch.connection.checkConsumerLimit(); err != nil {
			return err
		}
		return ch.consume(m)
	case *codec.BasicCancel:
		return ch.cancelConsumer(m)
	case *codec.BasicGet:
		return ch.handleBasicGet(m)
	case *codec.BasicRecover:
		return ch.handleBasicRecover(m.Requeue, &codec.BasicRecoverOK{})
	case *codec.BasicRecoverAsync:
		return ch.handleBasicRecover(m.Requeue, nil)
	case *codec.TxSelect:
		if ch.confirmMode {
			return newFault(preconditionFailed, "cannot switch from confirm to tx mode")
		}
		if ch.tx == nil {
			ch.beginTransaction()
		}
		return ch.reply(false, &codec.TxSelectOK{})
	case *codec.TxCommit:
		return ch.commit()
	case *codec.TxRollback:
		return ch.handleTxRollback()
	case *codec.ChannelClose:
		ch.connection.removeChannel(ch)
		ch.stopAndRequeue()
		return ch.reply(false, &codec.ChannelCloseOK{})
	default:
		return newFault(commandInvalid, "clients cannot send this method on a channel")
	}
}

// reply sends the response to a method, unless the client set no-wait.
func (ch *channel) reply(noWait bool, m codec.Method) error {
	if !noWait {
		ch.connection.sendMethod(ch.id, m)
	}
	return nil
}

// flushAndWait waits until earlier publishes and settlements have been stored.
func (ch *channel) flushAndWait() {
	ch.connection.flushPublishes()
	for _, s := range ch.deliverySources() {
		s.flushAndWait()
	}
}

func (ch *channel) deliverySources() (all []*deliverySource) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for _, c := range ch.consumers {
		all = append(all, &c.deliverySource)
	}
	for _, c := range ch.cancelledConsumers {
		all = append(all, &c.deliverySource)
	}
	for _, s := range ch.basicGetSources {
		all = append(all, s)
	}
	return all
}

// closeWithFault closes the channel with an error. The client must reply with close-ok.
func (ch *channel) closeWithFault(f *fault) {
	ch.releaseMemory()
	ch.mu.Lock()
	closing := ch.closing
	ch.closing = true
	ch.mu.Unlock()
	if !closing {
		ch.connection.sendMethod(ch.id, &codec.ChannelClose{ReplyCode: f.code, ReplyText: f.Error(), ClassID: f.method.Class, MethodID: f.method.Method})
		ch.stopAndRequeue()
	}
}

// closeOnAckTimeout closes the channel because a consumer has exceeded the processing timeout, as RabbitMQ does. A hung client
// may never send close-ok, so its messages are requeued now. Unlike fail, it may be called from any goroutine.
func (ch *channel) closeOnAckTimeout(timeout time.Duration) {
	ch.mu.Lock()
	closing := ch.closing
	consumers := slices.Collect(maps.Values(ch.consumers))
	ch.closing = true
	ch.mu.Unlock()
	if closing {
		return
	}
	f := newFault(preconditionFailed, "delivery acknowledgement on channel %d timed out. Timeout value used: %d ms", ch.id, timeout.Milliseconds())
	for _, c := range consumers {
		c.stop()
		<-c.ended
	}
	ch.connection.sendMethod(ch.id, &codec.ChannelClose{ReplyCode: f.code, ReplyText: f.Error()})
	ch.requeueUnsettled(failed)
}

// handleWhileClosing discards the methods that arrive on a channel that the broker has closed. The client may be closing it at the
// same time.
func (ch *channel) handleWhileClosing(m codec.Method) error {
	switch m.(type) {
	case *codec.ChannelCloseOK:
		ch.connection.removeChannel(ch)
		ch.stopAndRequeue() // finish the cleanup of a channel that was closed for a processing timeout
	case *codec.ChannelClose:
		return ch.reply(false, &codec.ChannelCloseOK{})
	}
	return nil
}

// stopAndRequeue stops the channel's consumers and requeues its unsettled messages.
func (ch *channel) stopAndRequeue() {
	ch.flushHeldRejects()
	ch.mu.Lock()
	consumers := append(slices.Collect(maps.Values(ch.consumers)), ch.cancelledConsumers...)
	ch.closing = true
	ch.wakeConsumers()
	ch.mu.Unlock()
	for _, c := range consumers {
		c.stop()
	}
	for _, c := range consumers {
		<-c.ended
	}
	for _, s := range ch.deliverySources() {
		s.flushAndWait()
	}
	if ch.tx != nil {
		ch.rollbackTransaction()
	}
	ch.requeueUnsettled(failed)
	for _, c := range consumers {
		c.close()
	}
	ch.mu.Lock()
	clear(ch.consumers)
	ch.cancelledConsumers = nil
	ch.mu.Unlock()
}

func (ch *channel) handleBasicQos(m *codec.BasicQos) error {
	if m.PrefetchSize != 0 {
		return newFault(notImplemented, "prefetch_size!=0 (%d)", m.PrefetchSize)
	}
	shared := 0 // a per-consumer prefetch clears the global one, as in RabbitMQ
	if m.Global {
		shared = int(m.PrefetchCount)
	} else {
		ch.consumerPrefetch = int(m.PrefetchCount)
	}
	ch.mu.Lock()
	ch.globalPrefetch = shared
	ch.wakeConsumers()
	ch.mu.Unlock()
	return ch.reply(false, &codec.BasicQosOK{})
}

func (ch *channel) handleTxRollback() error {
	if ch.tx == nil {
		return newFault(preconditionFailed, "channel is not transactional")
	}
	ch.releaseMemory()
	ch.rollbackTransaction()
	return ch.reply(false, &codec.TxRollbackOK{})
}

// rollbackTransaction rolls back the transaction. The deliveries settled in it become unacked again.
func (ch *channel) rollbackTransaction() {
	ch.mu.Lock()
	ch.releaseTxPrefetch(ch.tx.settlements)
	for _, s := range ch.tx.settlements {
		ch.trackUnacked(s.tag, s.unackedDelivery)
		ch.minUnackedTag = min(ch.minUnackedTag, s.tag)
	}
	ch.mu.Unlock()
	ch.beginTransaction()
}

// handleBasicRecover handles basic.recover by requeuing all unsettled messages.
func (ch *channel) handleBasicRecover(requeue bool, resp codec.Method) error {
	if !requeue {
		return newFault(notImplemented, "requeue=false")
	}
	ch.requeueUnsettled(returned)
	return ch.reply(resp == nil, resp)
}

// auditRead records an audit event when the user reads messages of an audited queue.
func (ch *channel) auditRead(ctx context.Context, how, queue string) error {
	return ch.connection.server.Commands.NoteRead(ctx, ch.connection.actor, how, 0, queue)
}
