package amqp

import (
	"context"
	"slices"
	"sync"
	"time"

	"leat/commands"
	"leat/eventstore/domain"
)

// settlementKind is the kind of a settlement: ack, requeue or reject.
type settlementKind int

const (
	acked       settlementKind = iota
	returned                   // requeued at its original position, by basic.nack or basic.recover; the attempt counts
	failed                     // likewise, by basic.reject or the end of the channel; only delayed retry tells the two apart
	retried                    // takes the place of both on a queue that was not declared over AMQP; waits for its backoff
	interrupted                // like retried, for the oldest delivery of a worker that stops
	released                   // on such a queue, given back by a worker that stops; the attempt does not count
	rejected                   // the message becomes a dead letter
)

func (k settlementKind) requeues() bool { return k != acked && k != rejected }

// orRejected returns the kind if the client asks to requeue, and otherwise rejected.
func (k settlementKind) orRejected(requeue bool) settlementKind {
	if requeue {
		return k
	}
	return rejected
}

// unackedDelivery is a message that the client has not settled yet.
type unackedDelivery struct {
	source   *deliverySource
	receipt  domain.Receipt
	offset   domain.Offset // only for stream messages
	priority int
}

// settlement is a settlement of a delivery.
type settlement struct {
	unackedDelivery
	kind settlementKind
}

// channelSettlement is a settlement with its delivery tag, which it needs while it is held back or waits for tx.commit.
type channelSettlement struct {
	settlement
	tag uint64
}

// deliverySource supplies a channel with messages: a consumer, or basic.get on a queue. It stores their settlements in the
// background, in batches.
type deliverySource struct {
	connection       *connection
	queueChannelName string         // Leat's channel name for the queue
	handle           consumerHandle // the underlying queue consumer or stream subscription; nil for basic.get
	tracksCauses     bool           // the consumer opted in to cause tracking with the leat-causes argument

	// The channel's mu guards these fields.
	lastTag      uint64 // of the latest delivery
	unackedCount int    // unacked messages
	settledInTx  int    // messages settled in an open transaction, which still count against prefetch
	hasRequeued  bool   // the client requeued a message, which must precede the read-ahead messages
	usesPolicy   bool   // the queue was not declared over AMQP, so requeues follow its retry policy
	cancelled    bool   // the client has cancelled the consumer

	mu                 sync.Mutex
	pendingSettlements []settlement
	flushed            chan struct{} // closed when all pending settlements are stored; nil while idle
	maxBufferedAcks    int           // how many acks may be held back for batching
	flushNow           chan struct{} // closed to flush held-back acks; nil if there are none
}

// consumerHandle is the broker-side object through which deliveries are settled: a queue consumer or a stream subscription.
type consumerHandle interface {
	holds(d unackedDelivery) bool          // reports whether the delivery still belongs to the consumer
	releasePrefetchSlot(d unackedDelivery) // frees a prefetch slot
	settle(ctx context.Context, how settlementKind, list []settlement) error
	extendLeases(ctx context.Context) error
	close()
}

func (s *deliverySource) enqueueSettlement(one settlement) {
	if s.handle != nil {
		s.handle.releasePrefetchSlot(one.unackedDelivery)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pendingSettlements = append(s.pendingSettlements, one)
	if s.flushed == nil {
		s.flushed = make(chan struct{})
		s.flushNow = make(chan struct{})
		s.connection.server.Commands.Go(s.storeSettlementsLoop)
	}
	if one.kind != acked || len(s.pendingSettlements) > s.maxBufferedAcks {
		s.flushAcks()
	}
}

// ackFlushInterval is how often the acks held back for batching are stored. All connections flush at the same instants, so their
// acks share a transaction.
const ackFlushInterval = 20 * time.Millisecond

// flushAcks flushes the held-back acks without waiting for the next tick. The caller holds mu.
func (s *deliverySource) flushAcks() {
	if s.flushNow != nil {
		close(s.flushNow)
		s.flushNow = nil
	}
}

// awaitAckBatch waits for more acks to batch. That does not delay the client: acks have no response, and their prefetch slots
// are already free. The caller holds mu.
func (s *deliverySource) awaitAckBatch() {
	hurry := s.flushNow
	if hurry == nil {
		return
	}
	s.mu.Unlock()
	select {
	case <-hurry:
	case <-time.After(time.Until(time.Now().Truncate(ackFlushInterval).Add(ackFlushInterval))):
	}
	s.mu.Lock()
	s.flushNow = nil
}

func (s *deliverySource) storeSettlementsLoop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaitAckBatch()
	for len(s.pendingSettlements) > 0 {
		all := s.pendingSettlements
		s.pendingSettlements = nil
		s.mu.Unlock()
		if err := recoverPanic(func() error { s.storeByKind(all); return nil }); err != nil {
			s.connection.server.Logger.Error("settle deliveries of an AMQP client", "queue", s.queueChannelName, "error", err)
		}
		s.mu.Lock()
	}
	close(s.flushed)
	s.flushed = nil
}

// flushAndWait waits until all pending settlements have been stored.
func (s *deliverySource) flushAndWait() {
	s.mu.Lock()
	working := s.flushed
	s.flushAcks()
	s.mu.Unlock()
	if working != nil {
		<-working
	}
}

// trackUnacked records a delivery as unacked. The caller holds mu.
func (ch *channel) trackUnacked(tag uint64, d unackedDelivery) {
	ch.unacked[tag] = d
	d.source.unackedCount++
}

// removeUnacked removes a delivery from unacked and returns it. The caller holds mu.
func (ch *channel) removeUnacked(tag uint64) unackedDelivery {
	d := ch.unacked[tag]
	delete(ch.unacked, tag)
	d.source.unackedCount--
	return d
}

// unackedUpTo returns the unacked tags up to last, in order. The caller holds mu, and must remove all of them.
func (ch *channel) unackedUpTo(last uint64) (tags []uint64) {
	if first := ch.minUnackedTag; last-first > 4*uint64(len(ch.unacked)) && last > first { // few tags in the range are unacked, so scanning the map is cheaper
		for tag := range ch.unacked {
			if tag <= last {
				tags = append(tags, tag)
			}
		}
		slices.Sort(tags)
	} else {
		for tag := first; tag <= last; tag++ {
			if _, ok := ch.unacked[tag]; ok {
				tags = append(tags, tag)
			}
		}
	}
	ch.minUnackedTag = max(ch.minUnackedTag, last+1)
	return tags
}

// settle settles deliveries with a tag, or all up to it.
func (ch *channel) settle(tag uint64, multiple bool, how settlementKind) error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if multiple && tag == 0 {
		tag = ch.lastDeliveryTag
	} else if _, known := ch.unacked[tag]; !known {
		return newFault(preconditionFailed, "unknown delivery tag %d", tag)
	}
	tags := []uint64{tag}
	if multiple {
		tags = ch.unackedUpTo(tag)
	}
	for _, tag := range tags {
		s := channelSettlement{settlement{ch.removeUnacked(tag), how}, tag}
		if ch.tx != nil {
			s.source.settledInTx++
			ch.settledInTx++
		}
		if how.requeues() && s.source.usesPolicy {
			ch.requeueByPolicy(s)
			continue
		}
		if !how.requeues() { // a requeue may be one of a series that also covers other queues
			ch.resumeWork()
		}
		ch.record(s)
	}
	ch.wakeConsumers()
	return nil
}

// record keeps a settlement for tx.commit, or else has it stored. The caller holds mu.
func (ch *channel) record(s channelSettlement) {
	if ch.tx != nil {
		ch.tx.settlements = append(ch.tx.settlements, s)
		return
	}
	s.source.enqueueSettlement(s.settlement)
	if _, queue := s.source.handle.(queueHandle); queue && s.kind.requeues() {
		s.source.hasRequeued = true
	}
}

// maxReceiptsPerRequest is how many receipts a request may have.
const maxReceiptsPerRequest = 10_000

// storeByKind stores settlements, batched by kind.
func (s *deliverySource) storeByKind(all []settlement) {
	by := map[settlementKind][]settlement{}
	for _, one := range all {
		by[one.kind] = append(by[one.kind], one)
	}
	// Releases come first, so that a circuit which a failure opens holds those messages. Rejects come last, because a dead letter
	// that is routed back to the queue must follow the requeued messages.
	for _, how := range []settlementKind{released, returned, failed, retried, interrupted, acked, rejected} {
		list := by[how]
		retry := s.connection.retrySettle
		if how == acked { // acks need no per-attempt timeout here, because their batch has its own deadline
			retry = s.connection.retryWhileUnavailable
		}
		for len(list) > 0 {
			n := min(len(list), maxReceiptsPerRequest)
			err := retry(func(ctx context.Context) error {
				return s.settleEvenIfExpired(ctx, list[:n], func() error { return s.storeSettlements(ctx, how, list[:n]) })
			})
			if err != nil && !hasCode(err, domain.ChannelNotFound) { // if the queue was deleted, there is nothing left to settle
				s.connection.server.Logger.Warn("settle deliveries of an AMQP client: they are delivered again when their lease ends",
					"queue", s.queueChannelName, "messages", n, "error", err)
			}
			list = list[n:]
		}
	}
}

// retrySettle retries while the database is unavailable, with a deadline for each attempt. A settlement that hung on an
// unresponsive connection would keep its messages in flight forever, because their leases are still being extended.
func (c *connection) retrySettle(settle func(context.Context) error) error {
	return c.retryWhileUnavailable(func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, drainTimeout)
		defer cancel()
		return settle(ctx)
	})
}

func (s *deliverySource) storeSettlements(ctx context.Context, how settlementKind, list []settlement) error {
	if s.handle != nil {
		return s.handle.settle(ctx, how, list)
	}
	request := s.settleRequestOf(list)
	switch broker := s.connection.server.Commands; how {
	case acked:
		return lostLeaseAsError(broker.Ack(ctx, request))
	case released:
		return lostLeaseAsError(broker.Release(ctx, request))
	default:
		return lostLeaseAsError(broker.Nack(ctx, nackRequestOf(how, request)))
	}
}

func (s *deliverySource) settleRequestOf(list []settlement) commands.SettleRequest {
	return commands.SettleRequest{Queue: s.queueChannelName, Actor: s.connection.actor, Receipts: receiptStrings(list)}
}

func nackRequestOf(how settlementKind, request commands.SettleRequest) commands.NackRequest {
	if how == rejected {
		return commands.NackRequest{SettleRequest: request, Action: commands.DeadLetterAction}
	}
	if how == retried {
		return commands.NackRequest{SettleRequest: request, Action: commands.RetryAction}
	}
	if how == interrupted {
		return commands.NackRequest{SettleRequest: request, Action: commands.RetryAction, Requeue: "interrupted"}
	}
	nack := commands.NackRequest{SettleRequest: request, Action: commands.RetryAction, Delay: new(time.Duration), Requeue: "failed"}
	if how == returned {
		nack.Requeue = "returned"
	}
	return nack
}

func receiptStrings(list []settlement) []string {
	texts := make([]string, len(list))
	for i, s := range list {
		texts[i] = s.receipt.String()
	}
	return texts
}

// queueHandle is a consumer of a queue.
type queueHandle struct{ *commands.Consumer }

func (h queueHandle) settle(ctx context.Context, how settlementKind, list []settlement) error {
	if how == acked {
		receipts := make([]domain.Receipt, len(list))
		for i, s := range list {
			receipts[i] = s.receipt
		}
		return h.AckReceipts(ctx, receipts)
	}
	if how == released {
		return lostLeaseAsError(h.Release(ctx, receiptStrings(list)))
	}
	return lostLeaseAsError(h.Nack(ctx, nackRequestOf(how, commands.SettleRequest{Receipts: receiptStrings(list)})))
}

func (h queueHandle) holds(d unackedDelivery) bool           { return h.Holds(d.receipt) }
func (h queueHandle) releasePrefetchSlot(d unackedDelivery)  { h.Free(d.receipt) }
func (h queueHandle) extendLeases(ctx context.Context) error { return h.Hold(ctx) }
func (h queueHandle) close()                                 { h.Close() }
