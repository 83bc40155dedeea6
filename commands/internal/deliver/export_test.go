package deliver

import (
	"time"

	"leat/eventstore/domain"
)

// Flow exposes the delivery rate tracker to unit tests.
type Flow struct{ f deliveryRate }

// Add exports add.
func (f *Flow) Add(now time.Time, messages int) { f.f.add(now, messages) }

// Grain exposes the round-robin quantum (messages per waiting poll) to tests.
func (f *Flow) Grain(now time.Time, waiters int) int { return f.f.quantum(now, waiters) }

// Outstanding exposes a consumer's set of unsettled deliveries to unit tests.
type Outstanding struct{ o outstandingDeliveries }

// NewOutstanding exports newOutstandingDeliveries.
func NewOutstanding() *Outstanding { return &Outstanding{newOutstandingDeliveries()} }

// Add exports add.
func (o *Outstanding) Add(receipts []domain.Receipt, ends time.Time) {
	o.o.add(receipts, leaseEnd{at: ends}, func(int) int { return 1 })
}

// Remove exports remove.
func (o *Outstanding) Remove(receipts []domain.Receipt) int { return o.o.remove(receipts) }

// Expire exports expire.
func (o *Outstanding) Expire(now time.Time) time.Time {
	next, _ := o.o.expire(now)
	return next
}

// All exports all.
func (o *Outstanding) All() []domain.Receipt { return o.o.all() }
