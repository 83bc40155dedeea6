package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// consumer keeps the state that all its connections share: the messages that it has taken,
// and the handlers that process them.
//
// It works like a subscription, with a settlementWriter for each connection. But here the server takes back all messages
// of a lost connection, so the client cancels the contexts of their handlers. Only if the broker has announced the close,
// as at a restart, do running handlers keep their messages.
type consumer struct {
	stopSignal

	queue         string
	config        ConsumeConfig
	handle        func(context.Context, []api.Delivery) error
	dispatchQueue *keyedQueue[*heldMessage]
	// wakeWriter is signaled when there are new settlements.
	wakeWriter    chan struct{}
	handlersDone  chan struct{} // closed after all handlers have ended
	stallDetector *stallDetector
	retries       *retryBatches
	// mustExtendNow says that a lease has to be extended before the next tick.
	mustExtendNow atomic.Bool
	// nextPause is closed and replaced each time that the broker announces a pause of the queue.
	nextPause atomic.Pointer[chan struct{}]
	// soloHandlerMu is read-locked by running handlers, and write-locked for a message that must be handled alone.
	soloHandlerMu sync.RWMutex
	// workingReportMu serializes the frames that tell the server which messages are in handlers. Lock it before mu.
	workingReportMu sync.Mutex

	mu                sync.Mutex
	sessionCount      int
	logID             domain.LogID            // of the latest connection
	fifo              bool                    // the queue keeps the order of each routing key
	heldByReceipt     map[string]*heldMessage // unsettled messages, by receipt
	unsentSettlements []settlement            // settlements that the client has not sent yet
	workingReporter   workingReporter
	// failedKeys holds the FIFO routing keys that had a failure in the latest delivery. Later frames of that delivery
	// may bring more messages with these keys.
	failedKeys      map[string]bool
	lastDeliveryID  string
	pendingReleases int // unconfirmed releases of prefetched messages, by releaseStalePrefetched
	// draining says that the consumer is stopping: deliveries are paused, and those already on their way are released.
	draining bool
}

// heldMessage is a message that the consumer has taken and not settled.
type heldMessage struct {
	delivery        api.Delivery
	session         int
	leaseLost       bool // the lease is lost, so another consumer may have the message
	startReported   bool // the server knows that a handler has the message
	awaitingHandler bool // no handler has started on it yet
	releasedAsStale bool // released by releaseStalePrefetched; counted in consumer.pendingReleases
	receivedAt      time.Time
	leaseRenewedAt  time.Time
	// leaseDeadline is the earliest time at which the lease may expire. It is wall-clock time in Unix nanoseconds, because the
	// monotonic clock stops while a machine is suspended. Once it has passed, a handler starts only after the broker
	// confirms a lease extension, so a wrong clock costs just that round trip.
	leaseDeadline atomic.Int64
	cancel        context.CancelCauseFunc // cancels the handler's context; nil before the handler runs
}

// mayHaveExpired reports whether the lease may be over.
func (h *heldMessage) mayHaveExpired() bool { return time.Now().UnixNano() >= h.leaseDeadline.Load() }

// settlement is an ack, nack or release of one or more messages.
type settlement struct {
	held        []*heldMessage
	nack        *api.NackFrame // nil for an ack or a release
	isRelease   bool           // release the messages instead of acking or nacking them
	snoozeDelay time.Duration  // for a release, how long redelivery is delayed (a snooze)
}

func (s settlement) isAck() bool { return s.nack == nil && !s.isRelease }

func (s settlement) sharesKeyWith(other settlement) bool {
	keys := map[string]bool{}
	for _, h := range s.held {
		keys[h.delivery.RoutingKey] = true
	}
	return slices.ContainsFunc(other.held, func(h *heldMessage) bool { return keys[h.delivery.RoutingKey] })
}

// snoozeAsRetry converts a snooze that the broker has refused to a delayed retry, which counts an attempt.
func (s settlement) snoozeAsRetry() settlement {
	nack := nackOf(RetryAfter(s.snoozeDelay, Snooze(s.snoozeDelay)))
	nack.Stack = ""
	return settlement{held: s.held, nack: &nack}
}

func (s settlement) receipts() []string {
	receipts := make([]string, len(s.held))
	for i, h := range s.held {
		receipts[i] = h.delivery.Receipt
	}
	return receipts
}

func newConsumer(queue string, config ConsumeConfig, handle func(context.Context, []api.Delivery) error) *consumer {
	k := &consumer{
		queue: queue, config: config, handle: handle, dispatchQueue: newKeyedQueue[*heldMessage](),
		wakeWriter: make(chan struct{}, 1), handlersDone: make(chan struct{}), heldByReceipt: map[string]*heldMessage{},
		failedKeys: map[string]bool{}, retries: newRetryBatches(queue, config),
	}
	k.stallDetector = newStallDetector(config.Concurrency, k.wakeWriter)
	k.nextPause.Store(new(make(chan struct{})))
	k.dispatchQueue.batchLimit = k.retries.limit
	k.dispatchQueue.mustWait = k.mustNotStart
	return k
}

// mustNotStart reports whether a message has to be kept from the handlers.
func (k *consumer) mustNotStart(h *heldMessage) bool { return k.isStopping() || h.mayHaveExpired() }

// startHandlers starts the handlers. It calls stop when a handler returns ErrStop.
func (k *consumer) startHandlers(ctx context.Context, stop context.CancelCauseFunc) *sync.WaitGroup {
	var workers sync.WaitGroup
	for range k.config.Concurrency {
		goRestartOnGoexit(&workers, func() {
			for {
				batch := k.dispatchQueue.takeBatch(k.config.MaxBatch)
				if len(batch) == 0 {
					return
				}
				if errors.Is(k.runHandler(ctx, batch), ErrStop) {
					k.dispatchQueue.close()
					stop(ErrStop)
				}
			}
		})
	}
	go func() {
		workers.Wait()
		close(k.handlersDone)
	}()
	return &workers
}

// runHandler runs the handler for a batch, and settles its messages.
func (k *consumer) runHandler(ctx context.Context, batch []*heldMessage) error {
	k.stallDetector.handlerStarted()
	defer k.stallDetector.handlerReturned()
	mine, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	keys := map[string]struct{}{}
	for _, h := range batch {
		keys[h.delivery.RoutingKey] = struct{}{}
	}
	defer func() {
		for key := range keys {
			k.dispatchQueue.finishKey(key)
		}
	}()
	stage := k.soloHandlerMu.RLocker()
	if batch[0].delivery.Alone {
		stage = &k.soloHandlerMu
	}
	stage.Lock()
	defer stage.Unlock()
	if slices.ContainsFunc(batch, k.mustNotStart) { // this may have changed while the worker waited for the lock
		k.queueBatchSettlements(batch, ErrRelease, false)
		return nil
	}
	handling := handled.WithQueuePause(mine, *k.nextPause.Load()) // before the start, so that a pause either prevents it or closes this
	batch, deliveries, due := k.startIfStillLeased(batch, cancel)
	if len(batch) == 0 {
		return nil
	}
	if due {
		k.reportHandlerStart(batch)
	}
	err := errGoexit
	defer func() { k.queueBatchSettlements(batch, err, mine.Err() != nil) }()
	err = recoverPanic(func() error { return k.handle(handled.With(handling, deliveries, handled.Delivery), deliveries) })
	// The results in a BatchError may be as broken as the error itself.
	if each := slices.Clone(verdictOf(err).perMessage); len(each) > 0 {
		for i := range each {
			each[i] = recoverPanic(func() error { return each[i] })
		}
		err = each
	}
	return err
}

// queueBatchSettlements settles a batch with the result of its handler.
func (k *consumer) queueBatchSettlements(batch []*heldMessage, err error, cancelled bool) {
	failure, panicked := err.(*handled.PanicError) //nolint:errorlint // one result of a BatchError does not stand for the others
	if panicked {
		k.config.Logger.Error("handler panicked", "queue", k.queue, "message", batch[0].delivery.MessageID,
			"panic", failure.Value, "stack", failure.Stack)
	}
	whole := verdictOf(err)
	k.retries.record(batch, whole.kind, cancelled)
	resultOf := func(i int) error {
		if i < len(whole.perMessage) {
			return whole.perMessage[i]
		}
		return err
	}
	for _, i := range k.queueSettlements(batch, resultOf, cancelled) {
		if result := resultOf(i); !panicked && needsLogging(result) {
			k.config.Logger.Warn("the message was not handled", "queue", k.queue, "message", batch[i].delivery.MessageID, "error", result)
		}
	}
}

// queueSettlements queues the settlements of a whole batch before the writer sees any. It returns the indexes of the nacked messages.
func (k *consumer) queueSettlements(batch []*heldMessage, resultOf func(i int) error, cancelled bool) (nacked []int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	earlier := len(k.unsentSettlements)
	for i, h := range batch {
		if k.queueSettlement(h, resultOf(i), cancelled) {
			nacked = append(nacked, i)
		}
	}
	if k.config.FullRetryBatches && len(nacked) > 1 {
		merged := mergeEqualNacks(k.unsentSettlements[earlier:])
		k.unsentSettlements = append(k.unsentSettlements[:earlier], merged...)
	}
	return nacked
}

// startIfStillLeased returns the messages of a batch that are still leased, and whether the server must be told that their handler is
// starting. cancel is called if any of their leases is lost.
func (k *consumer) startIfStillLeased(batch []*heldMessage, cancel context.CancelCauseFunc) (ours []*heldMessage, deliveries []api.Delivery, due bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, h := range batch {
		if h.leaseLost {
			k.removeHeld(h)
			continue
		}
		h.cancel = cancel
		h.awaitingHandler = false
		ours = append(ours, h)
		deliveries = append(deliveries, h.delivery)
	}
	return ours, deliveries, k.isWorkingReportDue(ours)
}

// queueSettlement queues an ack, nack or release for sending, according to the handler's result. If a handler fails after it
// was cancelled, by a stop or by the lost lease of another message in its batch, the message is not to blame and is released.
// The caller holds mu.
func (k *consumer) queueSettlement(h *heldMessage, err error, cancelled bool) (nacked bool) {
	h.cancel = nil
	h.awaitingHandler = false
	k.workingReporter.recordHandlerDone(h)
	s := settlement{held: []*heldMessage{h}}
	switch v := verdictOf(err); {
	case h.delivery.Log != k.logID: // in the present log, its receipt may name another message
		return false
	case v.kind == verdictAck || v.kind == verdictStop: // ack even if the lease seems lost: only the server knows whether it is too late
		k.unsentSettlements = append(k.unsentSettlements, s)
		notifyNonBlocking(k.wakeWriter)
		return false
	case h.leaseLost || h.session != k.sessionCount:
		k.removeHeld(h) // the server has already requeued the message
		return false
	case cancelled || v.kind == verdictRelease:
		s.isRelease = true
		s.snoozeDelay = v.snoozeDelay
	default:
		frame := nackOf(err)
		s.nack = &frame
	}
	k.unsentSettlements = append(k.unsentSettlements, s)
	if k.fifo {
		k.releaseWaitingForKey(h.delivery.RoutingKey)
		k.markKeyFailed(h)
	}
	notifyNonBlocking(k.wakeWriter)
	return s.nack != nil
}

// releaseWaitingForKey releases the waiting messages of a routing key, so that they do not overtake an earlier message that will be
// redelivered. The caller holds mu.
func (k *consumer) releaseWaitingForKey(key string) {
	waiting := k.dispatchQueue.drop(func(h *heldMessage) bool { return h.delivery.RoutingKey == key })
	for _, h := range waiting {
		h.awaitingHandler = false
	}
	if len(waiting) > 0 {
		k.unsentSettlements = append(k.unsentSettlements, settlement{held: waiting, isRelease: true})
	}
}

// removeHeld removes a message that is settled or lost. The caller holds mu.
func (k *consumer) removeHeld(h *heldMessage) {
	if k.heldByReceipt[h.delivery.Receipt] == h {
		delete(k.heldByReceipt, h.delivery.Receipt)
	}
	if h.releasedAsStale {
		h.releasedAsStale = false
		k.pendingReleases--
	}
}

// beginSession adopts a new connection. Unsent acks and the leases that survived the previous connection carry over to it,
// because the server may still accept them.
func (k *consumer) beginSession(sock *socket, frame *api.ConsumingFrame) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.logID != frame.Log {
		for _, h := range k.heldByReceipt {
			k.cancelOnLeaseLost(h)
			k.removeHeld(h)
		}
		k.unsentSettlements = nil
	}
	k.logID = frame.Log
	k.sessionCount++
	k.fifo = frame.Mode == modeFIFO
	clear(k.failedKeys)
	k.workingReporter.sock = sock
	k.workingReporter.rateLimitTokens = workingReportBurst
	k.workingReporter.finishedReceipts = nil
	for _, h := range k.heldByReceipt {
		if !h.leaseLost {
			h.session = k.sessionCount
			h.leaseRenewedAt = time.Time{}
			h.startReported = false
			k.scheduleWorkingReport()
		}
	}
	return k.sessionCount
}

// endSession cleans up after a closed connection. The server releases that connection's messages, with one exception: if it
// announced the close, messages that were reported as being handled keep their leases until those expire.
func (k *consumer) endSession(announced bool, lease time.Duration) {
	waiting := k.dispatchQueue.drop(func(*heldMessage) bool { return true })
	k.mu.Lock()
	defer k.mu.Unlock()
	k.workingReporter.sock = nil
	for _, h := range waiting {
		k.removeHeld(h)
	}
	for _, h := range k.heldByReceipt {
		if announced && h.startReported {
			k.keepAfterDisconnect(h, lease)
		} else {
			k.cancelOnLeaseLost(h)
		}
	}
	kept := k.unsentSettlements[:0]
	for _, s := range k.unsentSettlements {
		if s.isAck() {
			kept = append(kept, s)
			continue
		}
		for _, h := range s.held {
			k.removeHeld(h)
		}
	}
	k.unsentSettlements = kept
}

// keepAfterDisconnect lets a handler keep its message after a disconnect. The message is marked as lost when its lease expires,
// unless a new connection has taken it over. The caller holds mu.
func (k *consumer) keepAfterDisconnect(h *heldMessage, lease time.Duration) {
	session := h.session
	time.AfterFunc(time.Until(h.leaseRenewedAt.Add(lease)), func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if h.session == session {
			k.cancelOnLeaseLost(h)
		}
	})
}

// cancelOnLeaseLost tells the handler that the lease of its message is lost. The caller holds mu.
func (k *consumer) cancelOnLeaseLost(h *heldMessage) {
	h.leaseLost = true
	if h.cancel != nil {
		h.cancel(ErrLeaseLost)
	}
}

// enqueueDeliveries adds new messages.
func (k *consumer) enqueueDeliveries(deliveries []api.Delivery, session int, lease time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	setMessageLogIDs(deliveries, k.logID)
	now := time.Now()
	accepted := make([]keyedItem[*heldMessage], 0, len(deliveries))
	for i := range deliveries {
		h := &heldMessage{delivery: deliveries[i], session: session, receivedAt: now, leaseRenewedAt: now}
		left := lease
		if !h.delivery.LeaseUntil.IsZero() { // a slow network or a suspended process may have used up part of the lease
			left = min(left, h.delivery.LeaseUntil.Sub(now))
		}
		h.leaseDeadline.Store(now.Add(left).UnixNano())
		if left < lease/2 {
			h.leaseRenewedAt = time.Time{}
			k.mustExtendNow.Store(true)
			notifyNonBlocking(k.wakeWriter)
		}
		k.heldByReceipt[h.delivery.Receipt] = h
		if k.fifo && deliveryIDOf(h) != k.lastDeliveryID {
			k.lastDeliveryID = deliveryIDOf(h)
			clear(k.failedKeys)
		}
		if k.failedKeys[h.delivery.RoutingKey] || k.pendingReleases > 0 || k.draining {
			k.markKeyFailed(h)
			k.unsentSettlements = append(k.unsentSettlements, settlement{held: []*heldMessage{h}, isRelease: true})
			notifyNonBlocking(k.wakeWriter)
			continue
		}
		h.awaitingHandler = true
		accepted = append(accepted, keyedItem[*heldMessage]{item: h, key: h.delivery.RoutingKey, hasKey: k.fifo})
	}
	k.dispatchQueue.pushAll(accepted)
}

func deliveryIDOf(h *heldMessage) string {
	delivery, _, _ := strings.Cut(h.delivery.Receipt, ":")
	return delivery
}

// takeDueForRenewal returns the messages whose leases have not been renewed for the given duration, and marks them as renewed now.
func (k *consumer) takeDueForRenewal(session int, age time.Duration) (list []*heldMessage) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	for _, h := range k.heldByReceipt {
		if h.session == session && !h.leaseLost && now.Sub(h.leaseRenewedAt) >= age {
			h.leaseRenewedAt = now
			list = append(list, h)
		}
	}
	return list
}

// handleRejectedReceipts handles receipts that the server did not accept. The caller holds mu.
func (k *consumer) handleRejectedReceipts(failed []api.FailedReceipt, settling bool) {
	var lost []string
	for _, f := range failed {
		h := k.heldByReceipt[f.Receipt]
		if h == nil {
			continue
		}
		if settling {
			k.config.Logger.Warn("handled, but not settled", "queue", k.queue,
				"message", h.delivery.MessageID, "receipt", f.Receipt, "code", f.Code, "detail", f.Detail)
		} else if f.Code != domain.AlreadySettled || h.awaitingHandler { // AlreadySettled is not a lost lease if the handler may have settled the message itself
			lost = append(lost, f.Receipt)
		}
	}
	k.handleLostLeases(lost)
}

// logUnsettled logs the settlements that are still unconfirmed when the consumer has ended. A lost connection keeps only acks.
func (k *consumer) logUnsettled() {
	k.mu.Lock()
	defer k.mu.Unlock()
	var ids []domain.MessageID
	for _, s := range k.unsentSettlements {
		if s.isRelease {
			continue
		}
		for _, h := range s.held {
			ids = append(ids, h.delivery.MessageID)
		}
	}
	if len(ids) > 0 {
		k.config.Logger.Warn("handled, but not settled", "queue", k.queue, "messages", ids,
			"detail", "the consumer ended without the broker's confirmation, so the messages may be delivered again")
	}
}
