package amqp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore/domain"
)

// beginTransaction starts an AMQP transaction. It takes mu, because the periodic lease extension reads the
// transaction's settlements concurrently.
func (ch *channel) beginTransaction() {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.tx = &transaction{}
}

// commit stores the publishes and acks of the transaction atomically, and applies its rejections afterwards.
func (ch *channel) commit() error {
	if ch.tx == nil {
		return newFault(preconditionFailed, "channel is not transactional")
	}
	done := *ch.tx
	c := ch.connection
	defer ch.releaseMemory()
	u := atomicBatch{publishGroups: c.groupTxPublishes(done.publishes), acks: c.ackRequestsOf(done.settlements), recordAckAsCause: allAcksTrackCauses(done.settlements)}
	switch err := c.retryWhileUnavailable(func(ctx context.Context) error { return c.commitEvenIfExpired(ctx, &u) }); {
	case hasCode(err, domain.QueueFull):
		return newFault(preconditionFailed, "transaction rolled back: a full queue has refused a message")
	case hasCode(err, domain.LeaseLost), hasCode(err, domain.AlreadySettled):
		return newFault(preconditionFailed, "transaction rolled back: an acknowledged delivery no longer belongs to this channel")
	case err != nil:
		return err
	}
	c.sendConfirmsAndReturns(done.publishes)
	ch.beginTransaction()
	ch.settleCommitted(done.settlements)
	return ch.reply(false, &codec.TxCommitOK{})
}

// settleCommitted frees the prefetch slots of a committed transaction and applies its rejections. As in RabbitMQ,
// requeues come before dead-lettering. If the transaction has also published to the queue of a requeued message, a consumer
// with room for both can get them in either order, whereas RabbitMQ delivers the new one first.
func (ch *channel) settleCommitted(list []channelSettlement) {
	var dead []settlement
	ch.mu.Lock()
	ch.releaseTxPrefetch(list)
	ch.markRequeued(list)
	for _, s := range list {
		if !s.isQueueAck() && s.kind != rejected {
			s.source.enqueueSettlement(s.settlement)
			continue
		}
		if s.kind == rejected {
			dead = append(dead, s.settlement)
		}
		if s.source.handle != nil {
			s.source.handle.releasePrefetchSlot(s.unackedDelivery)
		}
	}
	ch.wakeConsumers()
	ch.mu.Unlock()
	ch.flushAndWait()
	for len(dead) > 0 { // dead-letter in the client's order, because several queues may share a dead-letter queue
		n := 1
		for n < len(dead) && dead[n].source == dead[0].source {
			n++
		}
		dead[0].source.storeByKind(dead[:n])
		dead = dead[n:]
	}
}

// releaseTxPrefetch stops counting the messages settled in a finished transaction against the prefetch limit. The caller
// holds mu.
func (ch *channel) releaseTxPrefetch(list []channelSettlement) {
	for _, s := range list {
		s.source.settledInTx--
	}
	ch.settledInTx -= len(list)
}

// markRequeued flags the consumers that must get a requeued message before any other waiting message. These are the
// queue consumers whose first settlement in the list is a requeue, and whose prefetch window was full before it. The
// caller holds mu.
func (ch *channel) markRequeued(list []channelSettlement) {
	first := map[*deliverySource]settlementKind{}
	count := map[*deliverySource]int{}
	for _, s := range list {
		count[s.source]++
		if count[s.source] == 1 {
			first[s.source] = s.kind
		}
	}
	for _, c := range ch.consumers {
		if _, queue := c.handle.(queueHandle); queue && first[&c.deliverySource].requeues() && c.freeSlotCount() <= count[&c.deliverySource] {
			c.hasRequeued = true
		}
	}
}

// atomicBatch holds the publishes and acks that an AMQP transaction stores atomically.
type atomicBatch struct {
	publishGroups    []*txPublishGroup
	acks             []commands.SettleRequest
	recordAckAsCause bool
}

// txPublishGroup holds a transaction's messages for one exchange or queue, as many as fit into one publish request.
type txPublishGroup struct {
	publishTarget
	messages []*incomingMessage
	bytes    int
}

func (c *connection) groupTxPublishes(published []*incomingMessage) (parts []*txPublishGroup) {
	for _, w := range c.planPublishStages(published) {
		byName := func(a, b publishTarget) int {
			return cmp.Or(cmp.Compare(a.exchange, b.exchange), cmp.Compare(a.queue, b.queue))
		}
		for _, t := range slices.SortedFunc(maps.Keys(w), byName) { // keep the lock order consistent where possible
			var part *txPublishGroup
			for _, p := range w[t] {
				p.unrouted = true // cleared once one of its targets routes the message
				if part == nil || len(part.messages) == maxBatchMessages || part.bytes+p.requestBytes() > maxBatchBytes {
					part = &txPublishGroup{publishTarget: t}
					parts = append(parts, part)
				}
				part.messages = append(part.messages, p)
				part.bytes += p.requestBytes()
			}
		}
	}
	return parts
}

// isQueueAck reports whether this is the ack of a queue's message. The ack of a stream's message only grants
// flow-control credit.
func (s settlement) isQueueAck() bool { return s.kind == acked && s.receipt != domain.Receipt{} }

func (c *connection) ackRequestsOf(list []channelSettlement) (acks []commands.SettleRequest) {
	by := map[*deliverySource][]settlement{}
	for _, s := range list {
		if s.isQueueAck() {
			by[s.source] = append(by[s.source], s.settlement)
		}
	}
	for from, all := range by {
		for some := range slices.Chunk(all, maxReceiptsPerRequest) {
			acks = append(acks, from.settleRequestOf(some))
		}
	}
	return acks
}

// commitEvenIfExpired commits a transaction, with new leases for its acks if theirs have expired.
func (c *connection) commitEvenIfExpired(ctx context.Context, u *atomicBatch) error {
	commit := func() error { return c.commitAtomicBatch(ctx, u) }
	err := commit()
	if hasCode(err, domain.LeaseLost) {
		return c.retryWithNewLeases(ctx, commit, u.acks...)
	}
	return err
}

// commitAtomicBatch stores a transaction's publishes and acks atomically. It drops those whose queue is gone, which is not an
// error in AMQP.
func (c *connection) commitAtomicBatch(ctx context.Context, u *atomicBatch) error {
	for len(u.publishGroups)+len(u.acks) > 0 {
		requests, err := c.publishRequestsOf(ctx, u.publishGroups)
		if err != nil {
			return err
		}
		result, err := c.server.Commands.Transact(ctx, commands.Transaction{Publish: requests, Ack: u.acks, NoAutoCause: !u.recordAckAsCause})
		if i, gone := deletedChannelIndex(err, "ack"); gone {
			u.acks = slices.Delete(u.acks, i, i+1)
			continue
		}
		if i, gone := deletedChannelIndex(err, "publish"); gone {
			if err := c.handleMissingTarget(ctx, u.publishGroups[i].publishTarget, nil); err != nil {
				return err
			}
			u.publishGroups = slices.Delete(u.publishGroups, i, i+1)
			continue
		}
		if err == nil {
			u.markUnrouted(result)
		}
		return err
	}
	return nil
}

func (u *atomicBatch) markUnrouted(result commands.TransactionResult) {
	for i, part := range u.publishGroups {
		for n, p := range part.messages {
			p.unrouted = !result.Duplicate && part.exchange != "" && len(result.Publish[i].Messages[n].RoutedTo) == 0
		}
	}
}

func (c *connection) publishRequestsOf(ctx context.Context, parts []*txPublishGroup) ([]commands.PublishRequest, error) {
	requests := make([]commands.PublishRequest, len(parts))
	for i, part := range parts {
		var err error
		if requests[i], err = c.publishRequestOf(ctx, part.publishTarget, part.messages); err != nil {
			return nil, err
		}
	}
	return requests, nil
}

// deletedChannelIndex reports whether err means that a channel used by a transaction was deleted or redeclared. It also returns
// the index of the affected entry, parsed from the error's field path. list names the request's array in that path.
func deletedChannelIndex(err error, list string) (i int, gone bool) {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || e.Code != domain.ChannelNotFound && e.Code != domain.ReceiptUnknown {
		return 0, false
	}
	n, _ := fmt.Sscanf(e.Field, list+"[%d]", &i)
	return i, n == 1
}
