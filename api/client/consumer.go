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
type consumer struct {
	queue  string
	config ConsumeConfig
	handle func(context.Context, []api.Delivery) error
	lanes  *keyedQueue[*heldMessage]
	// recordsCauses says whether the broker records message causes. It is shared with the Client.
	recordsCauses *atomic.Bool
	// changed is signaled when there are new settlements.
	changed      chan struct{}
	handlersDone chan struct{} // closed after all handlers have ended
	stall        *stallDetector
	// mustExtendNow says that a lease has to be extended before the next tick.
	mustExtendNow atomic.Bool
	// exclusiveMu is read-locked by running handlers, and write-locked for a message that must be handled alone.
	exclusiveMu sync.RWMutex
	// reportMu serializes the frames that tell the server which messages are in handlers. Lock it before mu.
	reportMu sync.Mutex

	mu       sync.Mutex
	sessions int
	log      domain.LogID            // of the latest connection
	fifo     bool                    // the queue keeps the order of each routing key
	held     map[string]*heldMessage // unsettled messages, by receipt
	outbox   []settlement            // settlements that the client has not sent yet
	reports  reports
	// failedKeys holds the FIFO routing keys that had a failure in the latest delivery. Later frames of that delivery
	// may bring more messages with these keys.
	failedKeys      map[string]bool
	delivery        string
	pendingReleases int // unconfirmed releases of prefetched messages that waited too long for a handler
}

// heldMessage is a message that the consumer has taken and not settled.
type heldMessage struct {
	delivery  api.Delivery
	session   int
	leaseLost bool // the lease is lost, so another consumer may have the message
	reported  bool // the server knows that a handler has the message
	waiting   bool // no handler has started on it yet
	returned  bool // released because it waited too long for a handler; counted in consumer.pendingReleases
	received  time.Time
	renewed   time.Time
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
	held    []*heldMessage
	nack    *api.NackFrame // nil for an ack or a release
	release bool           // release the messages instead of acking or nacking them
	delay   time.Duration  // for a release, how long redelivery is delayed (a snooze)
}

func (s settlement) ack() bool { return s.nack == nil && !s.release }

// asRetry converts a snooze to a delayed retry, for brokers that do not support snoozing. The retry counts an attempt.
func (s settlement) asRetry() settlement {
	nack := nackOf(RetryAfter(s.delay, Snooze(s.delay)))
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
		queue: queue, config: config, handle: handle, lanes: newKeyedQueue[*heldMessage](),
		changed: make(chan struct{}, 1), handlersDone: make(chan struct{}), held: map[string]*heldMessage{},
		failedKeys: map[string]bool{},
	}
	k.stall = newStallDetector(config.Concurrency, k.changed)
	k.lanes.needsOwnBatch = func(h *heldMessage) bool { return h.delivery.Alone }
	k.lanes.mustWait = (*heldMessage).mayHaveExpired
	return k
}

// startHandlers starts the handlers. It calls stop when a handler returns ErrStop.
func (k *consumer) startHandlers(ctx context.Context, stop context.CancelCauseFunc) *sync.WaitGroup {
	var workers sync.WaitGroup
	for range k.config.Concurrency {
		keepRunning(&workers, func() {
			for {
				batch := k.lanes.next(k.config.MaxBatch)
				if len(batch) == 0 {
					return
				}
				if errors.Is(k.call(ctx, batch), ErrStop) {
					k.lanes.close()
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

// call runs the handler for a batch, and settles its messages.
func (k *consumer) call(ctx context.Context, batch []*heldMessage) error {
	k.stall.enter()
	defer k.stall.leave()
	mine, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	keys := map[string]struct{}{}
	for _, h := range batch {
		keys[h.delivery.RoutingKey] = struct{}{}
	}
	defer func() {
		for key := range keys {
			k.lanes.finish(key)
		}
	}()
	stage := k.exclusiveMu.RLocker()
	if batch[0].delivery.Alone {
		stage = &k.exclusiveMu
	}
	stage.Lock()
	defer stage.Unlock()
	if slices.ContainsFunc(batch, (*heldMessage).mayHaveExpired) { // a lease may have expired while this worker waited for the lock
		k.settleBatch(batch, ErrRelease, false)
		return nil
	}
	batch, deliveries, due := k.stillLeased(batch, cancel)
	if len(batch) == 0 {
		return nil
	}
	if due {
		k.report(batch)
	}
	err := errGoexit
	defer func() { k.settleBatch(batch, err, ctx.Err() != nil) }()
	err = recoverPanic(func() error { return k.handle(handled.With(mine, deliveries, identifyDelivery), deliveries) })
	// The results in a BatchError may be as broken as the error itself.
	if each := slices.Clone(verdictOf(err).perMessage); len(each) > 0 {
		for i := range each {
			each[i] = recoverPanic(func() error { return each[i] })
		}
		err = each
	}
	return err
}

// settleBatch settles a batch with the result of its handler.
func (k *consumer) settleBatch(batch []*heldMessage, err error, ending bool) {
	failure, panicked := err.(*panicError) //nolint:errorlint // one result of a BatchError does not stand for the others
	if panicked {
		k.config.Logger.Error("handler panicked", "queue", k.queue, "message", batch[0].delivery.MessageID,
			"panic", failure.value, "stack", string(failure.stack))
	}
	each := verdictOf(err).perMessage
	for i, h := range batch {
		result := err
		if i < len(each) {
			result = each[i]
		}
		if !k.settle(h, result, ending) || panicked {
			continue
		}
		if verdictOf(result).nack == nil {
			k.config.Logger.Warn("the message was not handled", "queue", k.queue, "message", h.delivery.MessageID, "error", result)
		}
	}
}

// stillLeased returns the messages of a batch that are still leased, and whether the server must be told that their handler is
// starting. cancel is called if any of their leases is lost.
func (k *consumer) stillLeased(batch []*heldMessage, cancel context.CancelCauseFunc) (ours []*heldMessage, deliveries []api.Delivery, due bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, h := range batch {
		if h.leaseLost {
			k.forget(h)
			continue
		}
		h.cancel, h.waiting = cancel, false
		ours = append(ours, h)
		deliveries = append(deliveries, h.delivery)
	}
	return ours, deliveries, k.reportDue(ours)
}

// settle queues an ack, nack or release for sending, according to the handler's result. If a handler fails after the
// consumer began to stop, the message is released, because stopping may have caused the error.
func (k *consumer) settle(h *heldMessage, err error, ending bool) (nacked bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	h.cancel, h.waiting = nil, false
	k.reports.finish(h)
	s := settlement{held: []*heldMessage{h}}
	switch v := verdictOf(err); {
	case logsDiffer(h.delivery.Log, k.log): // in the present log, its receipt may name another message
		return false
	case v.kind == verdictAck || v.kind == verdictStop: // ack even if the lease seems lost: only the server knows whether it is too late
		k.outbox = append(k.outbox, s)
		signal(k.changed)
		return false
	case h.leaseLost || h.session != k.sessions:
		k.forget(h) // the server has already requeued the message
		return false
	case ending || v.kind == verdictRelease:
		s.release, s.delay = true, v.delay
	default:
		frame := nackOf(err)
		s.nack = &frame
	}
	k.outbox = append(k.outbox, s)
	if k.fifo {
		k.releaseKey(h.delivery.RoutingKey)
		k.blockKey(h)
	}
	signal(k.changed)
	return s.nack != nil
}

// releaseKey releases the waiting messages of a routing key, so that they do not overtake an earlier message that will be
// redelivered. The caller holds mu.
func (k *consumer) releaseKey(key string) {
	waiting := k.lanes.drop(func(h *heldMessage) bool { return h.delivery.RoutingKey == key })
	for _, h := range waiting {
		h.waiting = false
	}
	if len(waiting) > 0 {
		k.outbox = append(k.outbox, settlement{held: waiting, release: true})
	}
}

// forget removes a message that is settled or lost. The caller holds mu.
func (k *consumer) forget(h *heldMessage) {
	if k.held[h.delivery.Receipt] == h {
		delete(k.held, h.delivery.Receipt)
	}
	if h.returned {
		h.returned = false
		k.pendingReleases--
	}
}

// begin adopts a new connection. Unsent acks and the leases that survived the previous connection carry over to it,
// because the server may still accept them.
func (k *consumer) begin(sock *socket, frame *api.ConsumingFrame) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	if logsDiffer(k.log, frame.Log) {
		for _, h := range k.held {
			k.cancelLost(h)
			k.forget(h)
		}
		k.outbox = nil
	}
	k.log = frame.Log
	k.sessions++
	k.fifo = frame.Mode == modeFIFO
	clear(k.failedKeys)
	if frame.Working {
		k.reports.sock, k.reports.credit, k.reports.finished = sock, reportBurst, nil
	}
	for _, h := range k.held {
		if !h.leaseLost {
			h.session, h.renewed, h.reported = k.sessions, time.Time{}, false
			k.watch()
		}
	}
	return k.sessions
}

// endSession cleans up after a closed connection. The server releases that connection's messages, with one exception: if it
// announced the close, messages that were reported as being handled keep their leases until those expire.
func (k *consumer) endSession(announced bool, lease time.Duration) {
	waiting := k.lanes.drop(func(*heldMessage) bool { return true })
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reports.sock = nil
	for _, h := range waiting {
		k.forget(h)
	}
	for _, h := range k.held {
		if announced && h.reported {
			k.keepAfterDisconnect(h, lease)
		} else {
			k.cancelLost(h)
		}
	}
	kept := k.outbox[:0]
	for _, s := range k.outbox {
		if s.ack() {
			kept = append(kept, s)
			continue
		}
		for _, h := range s.held {
			k.forget(h)
		}
	}
	k.outbox = kept
}

// keepAfterDisconnect lets a handler keep its message after a disconnect. The message is marked as lost when its lease expires,
// unless a new connection has taken it over. The caller holds mu.
func (k *consumer) keepAfterDisconnect(h *heldMessage, lease time.Duration) {
	session := h.session
	time.AfterFunc(time.Until(h.renewed.Add(lease)), func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if h.session == session {
			k.cancelLost(h)
		}
	})
}

// cancelLost tells the handler that the lease of its message is lost. The caller holds mu.
func (k *consumer) cancelLost(h *heldMessage) {
	h.leaseLost = true
	if h.cancel != nil {
		h.cancel(ErrLeaseLost)
	}
}

// accept adds new messages.
func (k *consumer) accept(deliveries []api.Delivery, session int, lease time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	setLog(deliveries, k.log)
	now := time.Now()
	for i := range deliveries {
		h := &heldMessage{delivery: deliveries[i], session: session, received: now, renewed: now}
		left := lease
		if !h.delivery.LeaseUntil.IsZero() { // a slow network or a suspended process may have used up part of the lease
			left = min(left, h.delivery.LeaseUntil.Sub(now))
		}
		if h.leaseDeadline.Store(now.Add(left).UnixNano()); left < lease/2 {
			h.renewed = time.Time{}
			k.mustExtendNow.Store(true)
			signal(k.changed)
		}
		k.held[h.delivery.Receipt] = h
		if k.fifo && deliveryOf(h) != k.delivery {
			k.delivery = deliveryOf(h)
			clear(k.failedKeys)
		}
		if k.failedKeys[h.delivery.RoutingKey] || k.pendingReleases > 0 {
			k.blockKey(h)
			k.outbox = append(k.outbox, settlement{held: []*heldMessage{h}, release: true})
			signal(k.changed)
			continue
		}
		h.waiting = true
		k.lanes.push(h.delivery.RoutingKey, k.fifo, h)
	}
}

func deliveryOf(h *heldMessage) string {
	delivery, _, _ := strings.Cut(h.delivery.Receipt, ":")
	return delivery
}

// takeDueForRenewal returns the messages whose leases have not been renewed for the given duration, and marks them as renewed now.
func (k *consumer) takeDueForRenewal(session int, age time.Duration) (list []*heldMessage) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	for _, h := range k.held {
		if h.session == session && !h.leaseLost && now.Sub(h.renewed) >= age {
			h.renewed = now
			list = append(list, h)
		}
	}
	return list
}

// handleRejected handles receipts that the server did not accept. The caller holds mu.
func (k *consumer) handleRejected(failed []api.FailedReceipt, settling bool) {
	var lost []string
	for _, f := range failed {
		h := k.held[f.Receipt]
		if h == nil {
			continue
		}
		if settling {
			k.config.Logger.Warn("handled, but not settled: the message comes again", "queue", k.queue,
				"message", h.delivery.MessageID, "receipt", f.Receipt, "code", f.Code)
		} else if f.Code != domain.AlreadySettled || h.waiting { // AlreadySettled is not a lost lease if the handler may have settled the message itself
			lost = append(lost, f.Receipt)
		}
	}
	k.revoke(lost)
}
