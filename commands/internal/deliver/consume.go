package deliver

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// ConsumeRequest asks for the messages of a queue as they arrive.
type ConsumeRequest struct {
	Queue       string
	Consumer    string        // name of the consumer, for the log and for peeking; "" when not known
	Client      string        // the consumer's network address, displayed next to its name
	Prefetch    int           // how many deliveries may be outstanding, 1 to 65,535
	Lease       time.Duration // how long a delivery belongs to the consumer; 0: the queue's lease
	RoutingKeys []string      // only messages with one of these keys; nil: any. An empty list is refused
	OnePerKey   bool          // from a FIFO queue, a key's next message comes only once the one before is settled
	Priority    int           // at one broker, waiting consumers with a higher priority get messages first; polls have 0
	// Exclusive refuses all other consumers of the queue, at all brokers. If it has one already, the
	// error is queue_in_use.
	Exclusive bool
	// Single makes this a single active consumer: it gets messages only once all earlier Single consumers of the queue,
	// on any broker, have left.
	Single bool
	// Held says that the caller maintains the leases for its client, with Consumer.Hold. That method then restarts expired
	// leases as Broker.Hold does, and AckReceipts reports them with lease_lost.
	Held bool
}

// Consumer is a push consumer. Whenever its prefetch window has room, it waits on the queue like a long poll, so one
// claim can lease messages to both consumers and polls on this broker.
//
// Next must not be called concurrently with itself, but the other methods may run alongside it. A Consumer belongs to
// one queue, and ends when that queue is deleted.
type Consumer struct {
	deliverer          *Deliverer
	channel            core.Channel
	request            ConsumeRequest
	lease              time.Duration // fixed when the consumer starts
	hasTTL             bool          // the queue has a message TTL
	maxDeliveries      atomic.Int64  // the queue's maxDeliveries; reconcileConsumers updates it
	endCommand         func()
	connectionInfo     domain.Connection     // fixed when the consumer starts
	windowChanged      chan struct{}         // signals that the free space in the prefetch window has changed
	endErr             atomic.Pointer[error] // why the consumer has to end
	processingTimeout  atomic.Int64          // the queue's processing timeout, as a time.Duration; reconcileConsumers updates it
	queueLease         atomic.Int64          // the queue's current lease, as a time.Duration; reconcileConsumers updates it
	onTimeoutChange    atomic.Pointer[func()]
	paused             atomic.Bool
	pendingPause       atomic.Pointer[string] // the reason of a pause of the queue, until it is passed to onQueuePause
	releasesInProgress atomic.Int32           // calls of Release that are running

	// Guarded by consumerRegistry.mu.
	queueConsumers *queueConsumers
	registeredAt   *time.Time // when the consumer registered, by the database's clock

	// Only Next and Close use these fields, which have one caller at a time.
	dispatcher     *dispatcher
	waiter         *waiter // nil while the consumer is not waiting for messages
	onRevoke       func(Revocation)
	onUnresponsive func()
	onQueuePause   func(reason string)

	// extensionMu keeps the client from extending a lease that checkPrefetched is about to release. The client's extensions
	// share it. Lock it before mu.
	extensionMu sync.RWMutex

	mu                 sync.Mutex
	outstanding        outstandingDeliveries
	closed             bool
	pendingRevocations []Revocation // revocations not yet passed to onRevoke
	coolDownUntil      time.Time    // after its messages were revoked, the consumer gets none until this time
	operatorReleasing  bool         // an operator is still releasing this consumer's messages, so deliveries stay paused
	liveness           liveness
	longHeld           longHeldDeliveries
	stall              stall
	pauseAnnounced     bool          // a pause of the queue was announced after the latest delivery
	reportsStarts      bool          // Started has been called
	prefetchCheck      *time.Timer   // runs checkPrefetched; nil while there is nothing to check
	waitingInNext      bool          // Next is running
	ackFlushSignal     chan struct{} // closed when Next returns, to flush delayed acks; nil if there are none
}

const queueSettingsSQL = `-- commands.queueSettings
select c.id, c.mode = 'fifo', c.key_concurrency > 0, c.limit_messages + c.limit_bytes > 0, c.message_ttl > '0', c.kind,
    c.lease, c.max_deliveries, c.processing_timeout
from leat.channels c
where c.name = $1 and c.deleted_at is null`

// Consume implements commands.Broker.Consume.
func (dl *Deliverer) Consume(ctx context.Context, req ConsumeRequest) (*Consumer, error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return nil, err
	}
	req.RoutingKeys = slices.Clone(req.RoutingKeys)
	c := &Consumer{deliverer: dl, request: req, endCommand: leave, windowChanged: make(chan struct{}, 1), outstanding: newOutstandingDeliveries()}
	if req.Held {
		c.outstanding.expired = map[domain.Receipt]int{}
	}
	if err := c.validateAndRegister(ctx); err != nil {
		leave()
		return nil, err
	}
	return c, nil
}

func (c *Consumer) validateAndRegister(ctx context.Context) error {
	if p := c.request.Prefetch; p < 1 || p > check.MaxPrefetch {
		var f check.Faults
		f.Invalid(-1, "prefetch", "must be from 1 to %d", check.MaxPrefetch)
		return f.Err()
	}
	poll := c.newPollRequest(1)
	if err := c.deliverer.checkPoll(&poll); err != nil {
		return err
	}
	// The cache may hold a queue that was deleted, so this reads the database.
	if err := c.loadQueueSettings(ctx); err != nil {
		return err
	}
	if c.request.Lease != 0 {
		c.lease = c.request.Lease
	}
	c.connectionInfo = domain.Connection{Client: c.request.Client, Prefetch: c.request.Prefetch, Since: time.Now()}
	return c.deliverer.register(ctx, c)
}

// loadQueueSettings loads the ID and settings of the consumer's queue from the database.
func (c *Consumer) loadQueueSettings(ctx context.Context) error {
	name := c.request.Queue
	ch := &c.channel
	if !eventstore.IsName(name) {
		return core.ChannelNotFound(name)
	}
	var (
		kind          string
		timeout       time.Duration
		maxDeliveries int64
	)
	err := stmt.QueryRow(ctx, c.deliverer.env.Pool, queueSettingsSQL, []any{name}, &ch.ID, &ch.FIFO, &ch.KeysBounded, &ch.Limited, &c.hasTTL, &kind, &c.lease, &maxDeliveries, &timeout)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return core.ChannelNotFound(name)
	case err != nil:
		return err
	case kind != spec.Queue:
		return eventstore.NoQueue(name, kind)
	}
	ch.Name = name
	c.maxDeliveries.Store(maxDeliveries)
	c.processingTimeout.Store(int64(timeout))
	c.queueLease.Store(int64(c.lease))
	return nil
}

// Lease returns how long a delivery belongs to the consumer. If the request had no lease,
// this is the lease that the queue had when the consumer began. It is never longer than ProcessingTimeout.
func (c *Consumer) Lease() time.Duration { return min(c.lease, cmp.Or(c.ProcessingTimeout(), c.lease)) }

// nextLease returns the lease for the next delivery or extension. It follows an increase of the queue's lease but not a
// decrease, because the client's renewal interval is based on the initial lease.
func (c *Consumer) nextLease() time.Duration {
	return cmp.Or(c.request.Lease, max(c.lease, time.Duration(c.queueLease.Load())))
}

// LeaseOutdated reports whether a new consumer would get a shorter lease, because the queue's policy has changed.
func (c *Consumer) LeaseOutdated() bool {
	return c.request.Lease == 0 && time.Duration(c.queueLease.Load()) < c.lease
}

// QueueLease returns the lease of the queue's policy. It reflects a policy change within about a second.
func (c *Consumer) QueueLease() time.Duration { return time.Duration(c.queueLease.Load()) }

// ProcessingTimeout returns the queue's processing timeout, or 0. It reflects a policy change within about a second.
func (c *Consumer) ProcessingTimeout() time.Duration {
	return time.Duration(c.processingTimeout.Load())
}

// MaxDeliveries returns the queue's limit on delivery attempts. It reflects a policy change within about a second.
func (c *Consumer) MaxDeliveries() int { return int(c.maxDeliveries.Load()) }

// Outstanding returns the deliveries that the consumer has not settled.
func (c *Consumer) Outstanding() []domain.Receipt {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.outstanding.all()
}

// Holds reports whether a delivery still belongs to the consumer: it is not settled or taken back, and its lease has not ended.
func (c *Consumer) Holds(receipt domain.Receipt) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.outstanding.find(receipt)
	return h.group != nil && time.Now().Before(cmp.Or(h.clientDeadline, h.group.end.at))
}

// Active reports whether it is this consumer's turn. That is false only for a Single consumer that waits behind another.
func (c *Consumer) Active() bool { return !c.request.Single || c.deliverer.registry.isActive(c) }

// FIFO reports whether the queue keeps the order of each routing key.
func (c *Consumer) FIFO() bool { return c.channel.FIFO }

// Independent reports whether a message in flight has no effect on the others of its queue, so that its ack is not urgent.
func (c *Consumer) Independent() bool {
	return !c.channel.FIFO && !c.channel.KeysBounded && !c.channel.Limited && !c.hasTTL
}

func (c *Consumer) newPollRequest(room int) PollRequest {
	r := c.request
	return PollRequest{Queue: r.Queue, Consumer: r.Consumer, Max: room, Lease: c.nextLease(), RoutingKeys: r.RoutingKeys, OnePerKey: r.OnePerKey}
}

// Next waits until the prefetch window has room and messages arrive. After the idle timeout, it returns no messages and
// no error.
//
// The errors views_rebuilding, database_unavailable and busy are temporary: Next reports each once, and the caller
// should call it again. After any other error, or when ctx has ended, the caller must close the consumer.
func (c *Consumer) Next(ctx context.Context, idle time.Duration) ([]Delivery, error) {
	timer := time.NewTimer(idle)
	defer timer.Stop()
	c.setWaiting(true)
	defer c.setWaiting(false)
	for {
		if err := c.endErr.Load(); err != nil {
			return nil, *err
		}
		room, next := c.freeSlots()
		c.joinWaiters(room)
		c.notifyRevoked()
		c.notifyUnresponsive()
		c.notifyQueuePause()
		var done, failed <-chan struct{}
		if c.waiter != nil {
			done = c.waiter.done
			failed = c.waiter.errChanged
		}
		select {
		case <-done:
			deliveries, err := c.takeDeliveries()
			if err == nil && len(deliveries) == 0 {
				continue
			}
			traceDeliveries(ctx, c.deliverer.env.Traces, c.channel.Name, time.Now(), deliveries)
			return deliveries, err
		case <-failed:
			return nil, c.dispatcher.lastError(c.waiter)
		case <-c.windowChanged:
		case <-next:
		case <-timer.C:
			return nil, nil
		case <-c.deliverer.env.Stopping:
			return nil, core.ShuttingDown()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// freeSlots returns the number of free slots in the consumer's prefetch window, and a timer channel that fires when a lease
// or the consumer's cool-down next expires.
func (c *Consumer) freeSlots() (room int, next <-chan time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	end := c.expireLeases(now)
	away := now.Before(c.coolDownUntil)
	if away && (end.IsZero() || c.coolDownUntil.Before(end)) {
		end = c.coolDownUntil
	}
	if !end.IsZero() {
		next = time.After(end.Sub(now))
	}
	if away || c.liveness != livenessActive || c.paused.Load() || !c.Active() {
		return 0, next
	}
	return min(c.request.Prefetch-c.outstanding.len(), c.slotsByBytes()), next
}

// joinWaiters adds the consumer to the queue's waiting polls, or updates its existing entry. room is the maximum number
// of messages to ask for.
func (c *Consumer) joinWaiters(room int) {
	switch {
	case c.waiter != nil:
		if c.dispatcher.updateWaiterLimits(c.waiter, room, c.nextLease()) {
			c.waiter = nil
		}
	case room > 0:
		c.waiter = newConsumerWaiter(c.newPollRequest(room), c.request.Priority)
		c.dispatcher = c.deliverer.joinDispatcher(c.channel, c.waiter, false)
	}
}

// takeDeliveries returns the waiter's deliveries and marks them as outstanding. If they should go to other consumers, it releases
// them and returns none.
func (c *Consumer) takeDeliveries() ([]Delivery, error) {
	w := c.waiter
	c.waiter = nil
	if w.err != nil {
		return nil, w.err
	}
	if !c.acceptDeliveries(w) {
		c.deliverer.releaseWithRetry(c.channel, c.request.Consumer, releaseUnsent, receiptsOf(w.deliveries))
		return nil, nil
	}
	return w.deliveries, nil
}

func (c *Consumer) acceptDeliveries(w *waiter) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.detectExternalRelease(w.deliveries)
	c.expireLeases(now)
	if now.Before(c.coolDownUntil) || c.liveness != livenessActive {
		return false
	}
	timeout := c.ProcessingTimeout()
	end := leaseEnd{at: w.leaseEnd, isProcessingTimeout: timeout > 0 && timeout <= w.req.Lease}
	c.outstanding.addDeliveries(w.deliveries, end)
	c.outstanding.start(c.deliverer.stallStrikes.chargeable(w.deliveries))
	c.stall = stall{}
	c.pauseAnnounced = false
	c.schedulePrefetchCheck()
	return true
}

// removeOutstanding removes deliveries from the outstanding ones, whatever became of them.
func (c *Consumer) removeOutstanding(receipts []domain.Receipt) {
	c.mu.Lock()
	n := c.outstanding.remove(receipts)
	c.mu.Unlock()
	if n > 0 {
		c.signalWindowChanged()
	}
}

// signalWindowChanged wakes Next to recheck the prefetch window.
func (c *Consumer) signalWindowChanged() {
	select {
	case c.windowChanged <- struct{}{}:
	default:
	}
}

// parseSettlement validates receipts for an ack, nack or the like. They may belong to any consumer of the queue.
func (c *Consumer) parseSettlement(receipts []string) (settlement, error) {
	s, err := c.deliverer.parseSettlement(SettleRequest{Queue: c.request.Queue, Actor: c.request.Consumer, Receipts: receipts}, "receipts")
	s.channel = c.channel
	return s, err
}

// Ack is Broker.Ack for the consumer's queue. Once it returns a result, the receipts are no longer outstanding, even
// those that failed.
func (c *Consumer) Ack(ctx context.Context, receipts []string) (SettleResult, error) {
	s, err := c.parseSettlement(receipts)
	if err != nil {
		return SettleResult{}, err
	}
	c.delayAckForBatching(ctx, len(s.receipts))
	return c.ack(ctx, s)
}

func (c *Consumer) ack(ctx context.Context, s settlement) (SettleResult, error) {
	result, err := c.deliverer.ackSettlement(ctx, s)
	if err == nil {
		c.removeOutstanding(s.receipts)
		c.endCoolDown()
	}
	return result, err
}

// Nack is Broker.Nack for the consumer's queue. Once it returns a result, all its receipts free their prefetch slots,
// even failed ones.
func (c *Consumer) Nack(ctx context.Context, req NackRequest) (SettleResult, error) {
	results, errs := c.NackAll(ctx, []NackRequest{req})
	return results[0], errs[0]
}

// NackAll is like a Nack for each request, in order, but the nacks share a commit. It returns a result and an error for each.
func (c *Consumer) NackAll(ctx context.Context, requests []NackRequest) ([]SettleResult, []error) {
	calls := make([]nackCall, len(requests))
	valid := make([]*nackCall, 0, len(requests))
	for i, req := range requests {
		s, err := c.parseSettlement(req.Receipts)
		err = cmp.Or(err, req.setDefaultsAndCheck())
		calls[i] = (nackCall{settlement: s, request: req, err: err})
		if err == nil {
			valid = append(valid, &calls[i])
		}
	}
	if len(valid) > 0 {
		c.deliverer.nack(ctx, valid...)
	}
	results := make([]SettleResult, len(calls))
	errs := make([]error, len(calls))
	for i, call := range calls {
		results[i] = call.result
		errs[i] = call.err
		if call.err == nil {
			c.removeOutstanding(call.receipts)
		}
	}
	return results, errs
}

// Release is Broker.Release for the consumer's queue. Once it returns a result, all its receipts free their prefetch
// slots, even failed ones.
func (c *Consumer) Release(ctx context.Context, receipts []string) (SettleResult, error) {
	return c.Snooze(ctx, receipts, 0)
}

// Snooze is Broker.Snooze for the consumer's queue. Once it returns a result, all its receipts free their prefetch
// slots, even failed ones.
func (c *Consumer) Snooze(ctx context.Context, receipts []string, delay time.Duration) (SettleResult, error) {
	return c.release(ctx, receipts, releaseSent, delay)
}

// ReleaseUnsent is Release for deliveries that the caller has not passed on to its client, so that they do not count as redelivered.
func (c *Consumer) ReleaseUnsent(ctx context.Context, receipts []string) (SettleResult, error) {
	return c.release(ctx, receipts, releaseUnsent, 0)
}

func (c *Consumer) release(ctx context.Context, receipts []string, action releaseAction, delay time.Duration) (SettleResult, error) {
	s, err := c.parseSettlement(receipts)
	if err != nil {
		return SettleResult{}, err
	}
	c.releasesInProgress.Add(1)
	defer c.releasesInProgress.Add(-1)
	result, err := c.deliverer.releaseSettlement(ctx, s, action, delay)
	if err == nil {
		c.removeOutstanding(s.receipts)
	}
	return result, err
}

// Close releases the outstanding deliveries, at once and without counting an attempt. Do
// not begin a settlement after it. Close may be called again.
func (c *Consumer) Close() {
	c.mu.Lock()
	receipts := c.outstanding.all()
	closed := c.closed
	c.closed = true
	c.strikeUnexplainedStall()
	if c.prefetchCheck != nil {
		c.prefetchCheck.Stop()
	}
	c.mu.Unlock()
	if closed {
		return
	}
	defer c.endCommand()
	var unsent []domain.Receipt
	if c.waiter != nil {
		unsent = receiptsOf(c.dispatcher.withdraw(c.waiter))
	}
	c.deliverer.releaseWithRetry(c.channel, c.request.Consumer, releaseSent, receipts)
	c.deliverer.releaseWithRetry(c.channel, c.request.Consumer, releaseUnsent, unsent)
	c.deliverer.unregister(c)
}

// Stop ends deliveries to the consumer, which can still settle the outstanding ones. Call it after Next has returned.
func (c *Consumer) Stop() {
	if c.waiter != nil {
		c.deliverer.releaseWithRetry(c.channel, c.request.Consumer, releaseUnsent, receiptsOf(c.dispatcher.withdraw(c.waiter)))
		c.waiter = nil
	}
	c.deliverer.unregister(c)
}

// SetPrefetch changes how many deliveries may be outstanding. Call it between two calls of Next.
func (c *Consumer) SetPrefetch(n int) { c.request.Prefetch = n }

// Free releases a delivery's slot in the prefetch window before it is settled.
func (c *Consumer) Free(receipt domain.Receipt) {
	c.removeOutstanding([]domain.Receipt{receipt})
}

// AckReceipts is Ack for receipts of this consumer's deliveries.
func (c *Consumer) AckReceipts(ctx context.Context, receipts []domain.Receipt) error {
	result, err := c.ack(ctx, settlement{channel: c.channel, actor: c.request.Consumer, receipts: receipts})
	if err != nil || !c.request.Held {
		return err
	}
	for _, failed := range result.Failed {
		if failed.Code == domain.LeaseLost {
			return domain.NewError(failed.Code, "%s", failed.Message)
		}
	}
	return nil
}

// OnTimeoutChange sets a callback that runs in its own goroutine when ProcessingTimeout changes. Existing leases keep
// the old timeout until they are extended, so a caller that extends them with Hold must call Hold again after a change.
func (c *Consumer) OnTimeoutChange(changed func()) { c.onTimeoutChange.Store(&changed) }

func (c *Consumer) setProcessingTimeout(timeout time.Duration) {
	old := time.Duration(c.processingTimeout.Swap(int64(timeout)))
	if changed := c.onTimeoutChange.Load(); changed != nil && old != timeout {
		go (*changed)()
	}
}
