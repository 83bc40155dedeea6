package commands

import (
	"context"
	"encoding/json"
	"time"

	"leat/eventstore"
)

// Number is a job of one item.
type Number int

func (Number) size() (items, weight int) { return 1, 1 }

// Coalescer is for tests without a database.
type Coalescer struct{ c coalescer[Number] }

// NewCoalescer makes a coalescer.
func NewCoalescer(parallel, minItems, maxItems int, run func([]Number) error, separable func(error) bool) *Coalescer {
	return &Coalescer{coalescer[Number]{
		parallel: parallel, minItems: minItems, maxItems: maxItems, maxWeight: 1 << 20, run: run, separable: separable,
		start: func(f func()) { go f() },
	}}
}

// Submit is submit.
func (c *Coalescer) Submit(ctx context.Context, n Number) error { return c.c.submit(ctx, n) }

// CheckHeaders is checkHeaders.
func CheckHeaders(raw json.RawMessage) error { return checkHeaders(raw) }

// Waiting counts the polls that have found no message and wait.
func (b *Broker) Waiting() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := 0
	for _, d := range b.dispatchers {
		for _, w := range d.waiters {
			if (w.tried || !d.emptySince.IsZero()) && !w.claiming {
				n++
			}
		}
	}
	return n
}

// InLine counts the polls that the dispatchers know.
func (b *Broker) InLine() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := 0
	for _, d := range b.dispatchers {
		n += len(d.waiters)
	}
	return n
}

// AtRest counts the polls for which no claim runs.
func (b *Broker) AtRest() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := 0
	for _, d := range b.dispatchers {
		for _, w := range d.waiters {
			if !w.claiming {
				n++
			}
		}
	}
	return n
}

// HoldClaims takes all connections for long claims, until release.
func (b *Broker) HoldClaims() (release func()) {
	for range cap(b.claims) {
		b.claims <- struct{}{}
	}
	return func() {
		for range cap(b.claims) {
			<-b.claims
		}
	}
}

// Took is the duration of a queue's last full scan. Call it when no poll waits at the queue.
func (b *Broker) Took(queue eventstore.ChannelID) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.dispatchers[queue].full.took
}

// SkipFullScans keeps the dispatcher of a queue from full scans, which depend on the clock.
// It returns false while the dispatcher runs.
func (b *Broker) SkipFullScans(queue eventstore.ChannelID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	d := b.dispatchers[queue]
	if !d.running {
		d.full = pacer{ended: time.Now(), took: time.Hour}
	}
	return !d.running
}

// ClaimSQL is claimSQL.
const ClaimSQL = claimSQL

// LookSQL is lookSQL.
const LookSQL = lookSQL

// Flow is for tests without a database.
type Flow struct{ f flow }

// Add is add.
func (f *Flow) Add(now time.Time, messages int) { f.f.add(now, messages) }

// Grain is grain.
func (f *Flow) Grain(now time.Time, waiters int) int { return f.f.grain(now, waiters) }

// Outstanding is for tests without a database.
type Outstanding struct{ o outstanding }

// NewOutstanding is newOutstanding.
func NewOutstanding() *Outstanding { return &Outstanding{newOutstanding()} }

// Add is add.
func (o *Outstanding) Add(receipts []eventstore.Receipt, ends time.Time) { o.o.add(receipts, ends) }

// Remove is remove.
func (o *Outstanding) Remove(receipts []eventstore.Receipt) int { return o.o.remove(receipts) }

// Expire is expire.
func (o *Outstanding) Expire(now time.Time) time.Time { return o.o.expire(now) }

// All is all.
func (o *Outstanding) All() []eventstore.Receipt { return o.o.all() }
