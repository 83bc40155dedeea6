package replication

import (
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore/domain"
)

// ring is a ring buffer of a subscribed stream's newest messages, at offsets [base, end). A slot may be empty until a
// background worker loads its message from the log table. Subscriptions can read only up to the first empty slot, whose
// offset is readableEnd.
type ring struct {
	channel       domain.ChannelID
	streamName    string
	epoch         domain.Position // stream epoch of the ring's messages and subscriptions
	limits        ringLimits
	allRingsBytes *atomic.Int64 // bytes of all rings of the hub
	ended         chan struct{} // closed when err is set

	deliveredCount *atomic.Int64 // the stream's entry in Hub.deliveredByStream

	mu                  sync.RWMutex
	slots               []*domain.StreamMessage // the length is a power of two; offset o is at index o % len(slots)
	base                domain.Offset
	readableEnd         domain.Offset
	end                 domain.Offset
	bytes               int
	hasOffsets          bool          // the ring knows an offset, so base, readableEnd and end are valid
	syncedGeneration    int           // value of Hub.generation when the stream's end offset was last queried
	streamFirstOffset   domain.Offset // the stream's first offset, as far as known
	streamClosed        bool          // the stream is closed, and ends at closedAtOffset
	closedAtOffset      domain.Offset
	err                 *domain.Error // why the ring ended
	wake                chan struct{} // closed when there are more messages; nil while no subscription waits
	lastWriteFlushCount int64         // the hub's count of flushes when the ring last got messages
	lagging             bool          // at the last poll, the ring lagged behind the stream
	notYetVisible       invisibleRange
	lastDelivered       deliveredRow // newest log row with a message that was, or will be, delivered

	// Only the tail's goroutine uses these fields. staged has the messages since the last
	// flush.
	staged []*domain.StreamMessage
	dirty  bool

	// The hub's mutex protects these fields.
	subscriberCount int
	fillQueued      bool // the ring's missing messages are being loaded, or are queued for that

	fillBackoff time.Duration // retry delay of the worker that fills the ring

	// Only Hub.pollStreamsLoop uses these fields.
	matchedDatabase   bool // at the last poll, the end offset and last delivered row matched the database
	checkedGeneration int  // value of Hub.generation when the ring was last compared with the database
}

type ringLimits struct{ messages, bytes int }

// minSlots is the initial number of slots.
const minSlots = 16

// put adds messages. It ignores messages that the ring has already.
func (r *ring) put(messages []*domain.StreamMessage) {
	if r.err != nil {
		return
	}
	for _, m := range messages {
		r.advanceEnd(m.Offset)
		if m.Offset == r.end {
			r.grow(m.Offset + 1)
		}
		r.fillSlot(m)
	}
	r.advanceReadableEnd()
	r.trimToBytes(r.limits.bytes)
}

// advanceEnd notes that all messages before end are committed. Missing messages get empty
// slots.
func (r *ring) advanceEnd(end domain.Offset) {
	switch {
	case r.err != nil:
	case !r.hasOffsets:
		r.base = end
		r.readableEnd = end
		r.end = end
		r.hasOffsets = true
	case end <= r.end:
	case end-r.end >= domain.Offset(r.limits.messages):
		r.evictBefore(r.end)
		r.base = end
		r.readableEnd = end
		r.end = end
	default:
		r.grow(end)
	}
}

// grow makes room for offsets up to end, and evicts the oldest messages if necessary.
func (r *ring) grow(end domain.Offset) {
	r.evictBefore(end - domain.Offset(r.limits.messages))
	if need := int(end - r.base); need > len(r.slots) {
		size := max(minSlots, len(r.slots))
		for size < need {
			size *= 2
		}
		slots := make([]*domain.StreamMessage, size)
		for o := r.base; o < r.end; o++ {
			slots[int(o)&(size-1)] = *r.slot(o)
		}
		r.slots = slots
	}
	r.end = end
}

func (r *ring) slot(o domain.Offset) **domain.StreamMessage {
	return &r.slots[int(o)&(len(r.slots)-1)]
}

// fillSlot fills an empty slot.
func (r *ring) fillSlot(m *domain.StreamMessage) {
	if m.Offset < r.base || m.Offset >= r.end || *r.slot(m.Offset) != nil {
		return
	}
	*r.slot(m.Offset) = m
	r.addBytes(m.Size())
}

func (r *ring) addBytes(bytes int) {
	r.bytes += bytes
	r.allRingsBytes.Add(int64(bytes))
}

// advanceReadableEnd extends the contiguous range of readable messages, which ends at r.ready, up to the first empty slot.
func (r *ring) advanceReadableEnd() {
	for r.readableEnd < r.end && *r.slot(r.readableEnd) != nil {
		r.readableEnd++
	}
}

// evictBefore removes the messages before base.
func (r *ring) evictBefore(base domain.Offset) {
	for ; r.base < min(base, r.end); r.base++ {
		slot := r.slot(r.base)
		if *slot != nil {
			r.addBytes(-(*slot).Size())
			*slot = nil
		}
	}
	if r.readableEnd < r.base {
		r.readableEnd = r.base
		r.advanceReadableEnd()
	}
}

// trimToBytes evicts the oldest messages until the others have at most this number of bytes.
func (r *ring) trimToBytes(bytes int) {
	for r.bytes > bytes {
		r.evictBefore(r.base + 1)
	}
	if r.bytes == 0 && r.base == r.end && len(r.slots) > minSlots {
		r.slots = make([]*domain.StreamMessage, minSlots)
	}
}

// updateAndWake changes the ring under its mutex. It wakes the waiting subscriptions if the change
// concerns them.
func (r *ring) updateAndWake(change func()) {
	r.mu.Lock()
	ready := r.readableEnd
	base := r.base
	closed := r.streamClosed
	change()
	var wake chan struct{}
	if r.readableEnd != ready || r.base != base || r.streamClosed != closed || r.err != nil {
		wake, r.wake = r.wake, nil
	}
	r.mu.Unlock()
	if wake != nil {
		close(wake)
	}
}

// hasHoles reports whether the ring has empty slots.
func (r *ring) hasHoles() bool {
	from, to, _ := r.firstHole()
	return from < to
}

// fail ends the ring with an error.
func (r *ring) fail(err *domain.Error) {
	r.updateAndWake(func() {
		if r.err == nil {
			r.err = err
			close(r.ended)
		}
	})
}

// firstHole returns the first range of empty slots, and the message before this range if the
// ring has it.
func (r *ring) firstHole() (from, to domain.Offset, before *domain.StreamMessage) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.err != nil {
		return r.end, r.end, nil
	}
	for to = r.readableEnd; to < r.end && *r.slot(to) == nil; to++ {
		continue
	}
	if r.readableEnd > r.base {
		before = *r.slot(r.readableEnd - 1)
	}
	return r.readableEnd, to, before
}

// ringBounds describes which messages a ring has.
type ringBounds struct {
	base, end         domain.Offset // end is the offset after the last known commit
	streamFirstOffset domain.Offset // the stream's first offset
	streamClosed      bool          // the stream is closed, and ends at closedAtOffset
	closedAtOffset    domain.Offset
	wake              <-chan struct{} // closed when there are more messages; nil if there are messages now
}

// read returns messages from offset n on, at most room of them. If it returns none, either
// n lies before the ring, or the caller can wait for wake.
func (r *ring) read(n domain.Offset, room int) ([]*domain.StreamMessage, ringBounds, error) {
	r.mu.RLock()
	messages, s, err := r.readLocked(n, room)
	s.wake = r.wake
	r.mu.RUnlock()
	idle := err == nil && len(messages) == 0 && n >= s.base
	if !idle || s.wake != nil {
		return messages, s, err
	}
	r.mu.Lock() // take the write lock to create the wake channel, which does not exist yet
	defer r.mu.Unlock()
	messages, s, err = r.readLocked(n, room)
	if err == nil && len(messages) == 0 && n >= s.base {
		if r.wake == nil {
			r.wake = make(chan struct{})
		}
		s.wake = r.wake
	}
	return messages, s, err
}

func (r *ring) readLocked(n domain.Offset, room int) (messages []*domain.StreamMessage, s ringBounds, err error) {
	s = r.boundsLocked()
	if r.err != nil {
		return nil, s, r.err
	}
	count, bytes := 0, 0
	for o := n; o >= r.base && o < r.readableEnd && count < room; o++ {
		m := *r.slot(o)
		if bytes += len(m.Payload) + len(m.Headers); count > 0 && bytes > maxBatchBytes {
			break
		}
		count++
	}
	if count > 0 {
		messages = make([]*domain.StreamMessage, count)
		for i := range messages {
			messages[i] = *r.slot(n + domain.Offset(i))
		}
	}
	return messages, s, nil
}

func (r *ring) bounds() ringBounds {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.boundsLocked()
}

func (r *ring) boundsLocked() ringBounds {
	return ringBounds{base: r.base, end: r.end, streamFirstOffset: r.streamFirstOffset, streamClosed: r.streamClosed, closedAtOffset: r.closedAtOffset}
}

// endError returns the error that ended the ring, or nil.
func (r *ring) endError() error {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.err == nil {
		return nil
	}
	return r.err
}

func (r *ring) isSynced(generation int) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.syncedGeneration >= generation
}
