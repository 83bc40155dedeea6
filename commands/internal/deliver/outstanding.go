package deliver

import (
	"container/heap"
	"time"

	"leat/eventstore/domain"
)

// outstandingDeliveries are the deliveries that a consumer has to settle. A delivery is not
// outstanding any more when its lease has ended, or when its message is delivered again.
type outstandingDeliveries struct {
	groups    leaseHeap
	byMessage map[domain.MessageID]heldDelivery
	// expired has the attempt numbers of the unsettled deliveries whose expired leases Hold will try to restart. It is nil
	// unless ConsumeRequest.Held is set.
	expired map[domain.Receipt]int

	prefetchedBytes int // sum of heldDelivery.prefetchedBytes
	latestMeanSize  int // of the messages in the latest call of addDeliveries, in bytes
}

// heldDelivery is the outstanding delivery of a message.
type heldDelivery struct {
	delivery domain.Position
	attempt  int
	group    *leaseGroup

	prefetched      bool      // no handler is known to have begun the message
	prefetchedBytes int       // size of the payload and headers while prefetched is set
	clientDeadline  time.Time // end of the lease as the client knows it, if the broker has extended it silently
}

// leaseEnd says when a lease ends.
type leaseEnd struct {
	at                  time.Time // by this broker's clock
	isProcessingTimeout bool      // the lease ends at the processing timeout
}

// leaseGroup is a group of deliveries whose leases end together.
type leaseGroup struct {
	end       leaseEnd
	receipts  []domain.Receipt
	remaining int // number of receipts that are still outstanding
	heapIndex int // index in the heap
}

func newOutstandingDeliveries() outstandingDeliveries {
	return outstandingDeliveries{byMessage: map[domain.MessageID]heldDelivery{}}
}

// find returns the delivery record for a receipt. Its group is nil unless the receipt is outstanding.
func (o *outstandingDeliveries) find(r domain.Receipt) heldDelivery {
	if h := o.byMessage[r.Message]; h.delivery == r.Delivery {
		return h
	}
	return heldDelivery{}
}

// addDeliveries records new deliveries as prefetched.
func (o *outstandingDeliveries) addDeliveries(deliveries []Delivery, end leaseEnd) {
	o.add(receiptsOf(deliveries), end, func(i int) int { return deliveries[i].Attempt })
	total := 0
	for i := range deliveries {
		d := &deliveries[i]
		h := o.byMessage[d.MessageID]
		h.prefetched = true
		h.prefetchedBytes = len(d.Payload) + len(d.Headers)
		o.byMessage[d.MessageID] = h
		total += h.prefetchedBytes
	}
	o.prefetchedBytes += total
	o.latestMeanSize = total / max(len(deliveries), 1)
}

// start notes that handlers have begun these deliveries.
func (o *outstandingDeliveries) start(receipts []domain.Receipt) {
	for _, r := range receipts {
		if h := o.find(r); h.prefetched {
			o.prefetchedBytes -= h.prefetchedBytes
			o.byMessage[r.Message] = heldDelivery{delivery: h.delivery, attempt: h.attempt, group: h.group}
		}
	}
}

// forget removes a message, but leaves its group to the caller.
func (o *outstandingDeliveries) forget(id domain.MessageID) {
	o.prefetchedBytes -= o.byMessage[id].prefetchedBytes
	delete(o.byMessage, id)
}

// add records receipts with their lease deadline, replacing any earlier deadline. attempt returns the attempt number of
// the i-th receipt.
func (o *outstandingDeliveries) add(receipts []domain.Receipt, end leaseEnd, attempt func(int) int) {
	group := &leaseGroup{end: end, receipts: receipts, remaining: len(receipts)}
	for i, r := range receipts {
		delete(o.expired, r)
		h := o.byMessage[r.Message]
		o.decrementGroup(h.group)
		if h.delivery != r.Delivery {
			o.prefetchedBytes -= h.prefetchedBytes
			h = heldDelivery{delivery: r.Delivery}
		}
		h.attempt = attempt(i)
		h.group = group
		h.clientDeadline = time.Time{}
		o.byMessage[r.Message] = h
	}
	if group.remaining > 0 {
		heap.Push(&o.groups, group)
	}
}

// remove removes receipts, and returns how many of them were outstanding or in expired.
func (o *outstandingDeliveries) remove(receipts []domain.Receipt) (n int) {
	for _, r := range receipts {
		if group := o.find(r).group; group != nil {
			n++
			o.forget(r.Message)
			o.decrementGroup(group)
		} else if _, found := o.expired[r]; found {
			n++
			delete(o.expired, r)
		}
	}
	return n
}

// decrementGroup decrements the group's count of outstanding receipts. group may be nil.
func (o *outstandingDeliveries) decrementGroup(group *leaseGroup) {
	if group == nil {
		return
	}
	group.remaining--
	if group.remaining == 0 {
		heap.Remove(&o.groups, group.heapIndex)
	}
}

// expire removes deliveries whose lease has expired. It returns the next lease deadline, or the zero time, and the
// deliveries that reached the processing timeout.
func (o *outstandingDeliveries) expire(now time.Time) (next time.Time, timedOut []domain.Receipt) {
	for len(o.groups) > 0 {
		group := o.groups[0]
		if now.Before(group.end.at) {
			return group.end.at, timedOut
		}
		heap.Pop(&o.groups)
		for _, r := range group.receipts {
			if o.find(r).group != group {
				continue
			}
			if group.end.isProcessingTimeout {
				timedOut = append(timedOut, r)
			} else if o.expired != nil {
				o.expired[r] = o.find(r).attempt
			}
			o.forget(r.Message)
		}
	}
	return time.Time{}, timedOut
}

// earliestLeaseEnd returns when the next lease ends, or the zero time.
func (o *outstandingDeliveries) earliestLeaseEnd() time.Time {
	if len(o.groups) == 0 {
		return time.Time{}
	}
	return o.groups[0].end.at
}

// endingBefore returns the deliveries whose lease ends before a time.
func (o *outstandingDeliveries) endingBefore(end time.Time) (receipts []domain.Receipt) {
	for _, group := range o.groups {
		if !group.end.at.Before(end) {
			continue
		}
		for _, r := range group.receipts {
			if o.find(r).group == group {
				receipts = append(receipts, r)
			}
		}
	}
	return receipts
}

// len returns the number of outstanding deliveries.
func (o *outstandingDeliveries) len() int { return len(o.byMessage) }

// all returns the outstanding receipts.
func (o *outstandingDeliveries) all() []domain.Receipt {
	receipts := make([]domain.Receipt, 0, len(o.byMessage))
	for id, h := range o.byMessage {
		receipts = append(receipts, domain.Receipt{Delivery: h.delivery, Message: id})
	}
	return receipts
}

// oldest returns the earliest outstanding delivery, or 0.
func (o *outstandingDeliveries) oldest() (delivery domain.Position) {
	for _, h := range o.byMessage {
		if delivery == 0 || h.delivery < delivery {
			delivery = h.delivery
		}
	}
	return delivery
}

// leaseHeap is a min-heap of lease groups, ordered by deadline.
type leaseHeap []*leaseGroup

func (h leaseHeap) Len() int           { return len(h) }
func (h leaseHeap) Less(i, j int) bool { return h[i].end.at.Before(h[j].end.at) }

func (h leaseHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex, h[j].heapIndex = i, j
}

func (h *leaseHeap) Push(x any) {
	group := x.(*leaseGroup) // the heap holds only lease groups
	group.heapIndex = len(*h)
	*h = append(*h, group)
}

func (h *leaseHeap) Pop() any {
	last := len(*h) - 1
	group := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return group
}
