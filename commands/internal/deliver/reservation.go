package deliver

import (
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Limits of direct delivery, in which a publish hands its messages straight to a waiting consumer.
const (
	maxDirectMessages = 100                   // largest publish delivered directly; above it, a separate claim adds little cost
	reserveTimeout    = 10 * time.Millisecond // how long Reserve waits for the queue's pending delivery attempt
	reserveBackoff    = 50 * time.Millisecond // pause after the database has refused a direct delivery
)

// Reservation sets aside a waiting consumer, so that a publish can deliver messages to it within the publishing
// transaction (leat_core.deliver_parcel). That saves a separate claim to lease them. The publish takes the place of one
// delivery attempt by the queue's dispatcher, which waits meanwhile. A nil Reservation means that no consumer was
// reserved.
type Reservation struct {
	dispatcher *dispatcher
	waiter     *waiter
	handover   handover
	endCommand func()
}

// Reserve reserves the waiting consumer that would get all of a queue's next messages, so that a publish can deliver to
// it directly. It returns nil if there is none. The caller must call CommitPublish.
//
// If blocking is true, it first waits for a pending claim that will probably leave such a consumer. Otherwise,
// on a busy queue, the claim triggered by each publish would prevent direct delivery of the next.
func (dl *Deliverer) Reserve(queue domain.ChannelID, messages int, blocking bool) *Reservation {
	dl.mu.Lock()
	d := dl.dispatchers[queue]
	if d == nil || messages > maxDirectMessages || len(d.waiters) == 0 || time.Now().Before(d.noDirectDeliveryUntil) {
		dl.mu.Unlock()
		return nil
	}
	var attempted chan struct{}
	if blocking && d.emptySince.IsZero() && messages <= d.unservedWaiterShare {
		attempted = make(chan struct{})
		d.attemptDone = attempted
		d.unservedWaiterShare = 0
	}
	dl.mu.Unlock()
	if attempted != nil {
		select {
		case <-attempted:
		case <-time.After(reserveTimeout):
		}
	}
	if !d.deliverMu.TryLock() {
		return nil
	}
	if leave, err := dl.env.Enter(); err == nil {
		if w := d.reserveWaiter(messages); w != nil {
			return &Reservation{dispatcher: d, waiter: w, handover: handover{queue: queue, waiters: []*waiter{w}}, endCommand: leave}
		}
		leave()
	}
	d.deliverMu.Unlock()
	return nil
}

// unlockDelivery releases the mutex held during a delivery attempt, and wakes any Reserve call that is waiting for the attempt
// to end.
func (d *dispatcher) unlockDelivery() {
	d.deliverMu.Unlock()
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if d.attemptDone != nil {
		close(d.attemptDone)
		d.attemptDone = nil
	}
}

// reserveWaiter picks the first waiting poll to receive a publish's messages directly. It does so only if the queue is empty,
// and if that poll can take all the messages without exceeding its fair share.
func (d *dispatcher) reserveWaiter(messages int) *waiter {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if d.emptySince.IsZero() || d.commitUncertain || d.rateLimitPerSecond > 0 || len(d.waiters) == 0 || d.scanStart.scannedUpToID() == 0 {
		return nil
	}
	w := d.waiters[0]
	if w.hasKeyFilter() || w.ack != nil || w.err != nil || messages > w.req.Max || len(d.waiters) > 1 && messages > d.deliveryRate.quantum(time.Now(), len(d.waiters)) {
		return nil
	}
	if messages > 1 && d.channel.FIFO && w.req.OnePerKey { // they may share a key
		return nil
	}
	w.claiming = true
	d.noDirectDeliveryUntil = time.Now().Add(forever)
	return w
}

// Queue returns the name of the queue.
func (r *Reservation) Queue() string { return r.dispatcher.channel.Name }

// Recipient holds the arguments of leat_core.write_messages for direct delivery.
type Recipient struct {
	ClaimedUpTo pgtype.Int8 // the message ID that the queue's scans have reached
	Consumer    pgtype.Text
	Lease       pgtype.Interval
}

// Recipient describes the reserved consumer. Without one, all its fields are null.
func (r *Reservation) Recipient() Recipient {
	if r == nil {
		return Recipient{}
	}
	return Recipient{
		ClaimedUpTo: pgtype.Int8{Int64: r.dispatcher.scanStart.scannedUpToID() - 1, Valid: true},
		Consumer:    r.waiter.consumerArg(),
		Lease:       r.waiter.leaseArg(),
	}
}

// Assign sets the messages that the consumer gets if the publish commits. Without any, it keeps waiting.
func (r *Reservation) Assign(deliveries []Delivery) { r.waiter.deliveries = deliveries }

// CommitPublish runs the statements of a batch of publishes in one transaction, and ends the batch's reservations.
func (dl *Deliverer) CommitPublish(reservations []*Reservation, statements []stmt.Statement) error {
	if len(reservations) == 0 {
		return dl.env.Commit(dl.env.Metrics.PublishCommits, statements...)
	}
	watch := &commitWatch{deliverer: dl, handovers: make([]*handover, len(reservations))}
	for i, r := range reservations {
		watch.handovers[i] = &r.handover
	}
	err := watch.commit(dl.env.Metrics.PublishCommits, statements)
	for _, r := range reservations {
		if w := r.waiter; len(w.deliveries) > 0 {
			w.leaseEnd = watch.began.Add(w.deliveries[0].LeaseUntil.Sub(w.deliveries[0].PublishedAt))
		}
	}
	slow := watch.end(err)
	for _, r := range reservations {
		if slow {
			go r.end(err) // restarting the leases must not block the publisher
		} else {
			r.end(err)
		}
	}
	return err
}

func (r *Reservation) end(err error) {
	d := r.dispatcher
	waiters := r.handover.waiters
	defer r.endCommand()
	defer d.deliverMu.Unlock()
	if err = r.handover.await(err); err != nil {
		discardDeliveries(waiters)
	}
	d.commitUncertain = mayHaveCommitted(err)
	retryAt := time.Now()
	if n := len(r.waiter.deliveries); n == 0 {
		retryAt = retryAt.Add(reserveBackoff)
	} else {
		d.deliveryRate.add(retryAt, n)
		d.stayEmpty()
	}
	d.finishAttempt(waiters, nil)
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	d.noDirectDeliveryUntil = retryAt
}

// stayEmpty spares the consumer of a direct delivery a claim when it waits again. The last claim may be long ago, but the fallback
// check has looked for lost wake-ups since.
func (d *dispatcher) stayEmpty() {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if !d.emptySince.IsZero() && d.checkedAt.After(d.emptySince) {
		d.emptySince = d.checkedAt
	}
}
