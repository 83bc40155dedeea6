package deliver

import (
	"container/heap"
	"time"

	"leat/eventstore"
)

// outstanding are the deliveries that a consumer has to settle. A delivery is not
// outstanding any more when its lease has ended.
type outstanding struct {
	groups leaseHeap
	of     map[eventstore.Receipt]*leaseGroup
}

// leaseGroup is a group of deliveries whose leases end together.
type leaseGroup struct {
	ends     time.Time // by this broker's clock
	receipts []eventstore.Receipt
	left     int // number of receipts that are still outstanding
	place    int // index in the heap
}

func newOutstanding() outstanding {
	return outstanding{of: map[eventstore.Receipt]*leaseGroup{}}
}

// add notes receipts and the end of their lease. Receipts that were outstanding before get
// the new end.
func (o *outstanding) add(receipts []eventstore.Receipt, ends time.Time) {
	o.remove(receipts)
	h := &leaseGroup{ends: ends, receipts: receipts, left: len(receipts)}
	for _, r := range receipts {
		o.of[r] = h
	}
	if h.left > 0 {
		heap.Push(&o.groups, h)
	}
}

// remove removes receipts, and answers how many of them were outstanding.
func (o *outstanding) remove(receipts []eventstore.Receipt) (n int) {
	for _, r := range receipts {
		h := o.of[r]
		if h == nil {
			continue
		}
		n++
		delete(o.of, r)
		if h.left--; h.left == 0 {
			heap.Remove(&o.groups, h.place)
		}
	}
	return n
}

// expire removes deliveries whose lease has ended. It answers when the next lease ends, or
// the zero time.
func (o *outstanding) expire(now time.Time) (next time.Time) {
	for len(o.groups) > 0 {
		h := o.groups[0]
		if now.Before(h.ends) {
			return h.ends
		}
		heap.Pop(&o.groups)
		for _, r := range h.receipts {
			if o.of[r] == h {
				delete(o.of, r)
			}
		}
	}
	return time.Time{}
}

// endingBefore returns the deliveries whose lease ends before a time.
func (o *outstanding) endingBefore(end time.Time) (receipts []eventstore.Receipt) {
	for _, group := range o.groups {
		if !group.ends.Before(end) {
			continue
		}
		for _, r := range group.receipts {
			if o.of[r] == group {
				receipts = append(receipts, r)
			}
		}
	}
	return receipts
}

// len returns the number of outstanding deliveries.
func (o *outstanding) len() int { return len(o.of) }

// all returns the outstanding receipts.
func (o *outstanding) all() []eventstore.Receipt {
	receipts := make([]eventstore.Receipt, 0, len(o.of))
	for r := range o.of {
		receipts = append(receipts, r)
	}
	return receipts
}

// leaseHeap is a heap with the group on top that ends first.
type leaseHeap []*leaseGroup

func (h leaseHeap) Len() int           { return len(h) }
func (h leaseHeap) Less(i, j int) bool { return h[i].ends.Before(h[j].ends) }

func (h leaseHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].place, h[j].place = i, j
}

func (h *leaseHeap) Push(x any) {
	group := x.(*leaseGroup) // nothing else is pushed
	group.place = len(*h)
	*h = append(*h, group)
}

func (h *leaseHeap) Pop() any {
	last := len(*h) - 1
	group := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return group
}
