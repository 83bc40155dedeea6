package replication

import (
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore"
)

// ring is a ring buffer of a subscribed stream's newest messages, at offsets [base, end). A slot may be empty until a
// background worker loads its message from the log table. Subscriptions can read only up to the first empty slot, whose
// offset is in the ready field.
type ring struct {
	channel eventstore.ChannelID
	name    string
	epoch   eventstore.Position // stream epoch of the ring's messages and subscriptions
	limits  ringLimits
	total   *atomic.Int64 // bytes of all rings of the hub
	ended   chan struct{} // closed when err is set

	delivered *atomic.Int64 // the stream's entry in Hub.deliveries

	mu               sync.RWMutex
	slots            []*eventstore.StreamMessage // the length is a power of two; offset o is at index o % len(slots)
	base             eventstore.Offset
	ready            eventstore.Offset
	end              eventstore.Offset
	bytes            int
	hasOffsets       bool              // the ring knows an offset, so base, ready and end are valid
	syncedGeneration int               // value of Hub.generation when the stream's end offset was last queried
	first            eventstore.Offset // the stream's first offset, as far as known
	closed           bool              // the stream is closed, and ends at the offset in final
	final            eventstore.Offset
	err              *eventstore.Error // why the ring ended
	wake             chan struct{}     // closed when there are more messages; nil while no subscription waits
	lastWrite        int64             // the hub's count of flushes when the ring last got messages
	lagging          bool              // at the last poll, the ring lagged behind the stream
	invisible        invisibleRange
	lastDelivered    deliveredRow // newest log row with a message that was, or will be, delivered

	// Only the tail's goroutine uses these fields. staged has the messages since the last
	// flush.
	staged []*eventstore.StreamMessage
	dirty  bool

	// The hub's mutex protects these fields.
	subscribers int
	queued      bool // the ring's missing messages are being loaded, or are queued for that

	backoff time.Duration // retry delay of the worker that fills the ring

	// Only Hub.watch uses these fields.
	matchedDatabase   bool // at the last poll, the end offset and last delivered row matched the database
	checkedGeneration int  // value of Hub.generation when the ring was last compared with the database
}

type ringLimits struct{ messages, bytes int }

// minSlots is the initial number of slots.
const minSlots = 16

// put adds messages. It ignores messages that the ring has already.
func (r *ring) put(messages []*eventstore.StreamMessage) {
	if r.err != nil {
		return
	}
	for _, m := range messages {
		r.extend(m.Offset)
		if m.Offset == r.end {
			r.grow(m.Offset + 1)
		}
		r.set(m)
	}
	r.advance()
	r.trim(r.limits.bytes)
}

// extend notes that all messages before end are committed. Missing messages get empty
// slots.
func (r *ring) extend(end eventstore.Offset) {
	switch {
	case r.err != nil:
	case !r.hasOffsets:
		r.base, r.ready, r.end, r.hasOffsets = end, end, end, true
	case end <= r.end:
	case end-r.end >= eventstore.Offset(r.limits.messages):
		r.evict(r.end)
		r.base, r.ready, r.end = end, end, end
	default:
		r.grow(end)
	}
}

// grow makes room for offsets up to end, and evicts the oldest messages if necessary.
func (r *ring) grow(end eventstore.Offset) {
	r.evict(end - eventstore.Offset(r.limits.messages))
	if need := int(end - r.base); need > len(r.slots) {
		size := max(minSlots, len(r.slots))
		for size < need {
			size *= 2
		}
		slots := make([]*eventstore.StreamMessage, size)
		for o := r.base; o < r.end; o++ {
			slots[int(o)&(size-1)] = *r.slot(o)
		}
		r.slots = slots
	}
	r.end = end
}

func (r *ring) slot(o eventstore.Offset) **eventstore.StreamMessage {
	return &r.slots[int(o)&(len(r.slots)-1)]
}

// set fills an empty slot.
func (r *ring) set(m *eventstore.StreamMessage) {
	if m.Offset < r.base || m.Offset >= r.end || *r.slot(m.Offset) != nil {
		return
	}
	*r.slot(m.Offset) = m
	r.addBytes(m.Size())
}

func (r *ring) addBytes(bytes int) {
	r.bytes += bytes
	r.total.Add(int64(bytes))
}

// advance extends the contiguous range of readable messages, which ends at r.ready, up to the first empty slot.
func (r *ring) advance() {
	for r.ready < r.end && *r.slot(r.ready) != nil {
		r.ready++
	}
}

// evict removes the messages before base.
func (r *ring) evict(base eventstore.Offset) {
	for ; r.base < min(base, r.end); r.base++ {
		slot := r.slot(r.base)
		if *slot != nil {
			r.addBytes(-(*slot).Size())
			*slot = nil
		}
	}
	if r.ready < r.base {
		r.ready = r.base
		r.advance()
	}
}

// trim evicts the oldest messages until the others have at most this number of bytes.
func (r *ring) trim(bytes int) {
	for r.bytes > bytes {
		r.evict(r.base + 1)
	}
	if r.bytes == 0 && r.base == r.end && len(r.slots) > minSlots {
		r.slots = make([]*eventstore.StreamMessage, minSlots)
	}
}

// apply changes the ring under its mutex. It wakes the waiting subscriptions if the change
// concerns them.
func (r *ring) apply(change func()) {
	r.mu.Lock()
	ready, base, closed := r.ready, r.base, r.closed
	change()
	var wake chan struct{}
	if r.ready != ready || r.base != base || r.closed != closed || r.err != nil {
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
func (r *ring) fail(err *eventstore.Error) {
	r.apply(func() {
		if r.err == nil {
			r.err = err
			close(r.ended)
		}
	})
}

// firstHole returns the first range of empty slots, and the message before this range if the
// ring has it.
func (r *ring) firstHole() (from, to eventstore.Offset, before *eventstore.StreamMessage) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.err != nil {
		return r.end, r.end, nil
	}
	for to = r.ready; to < r.end && *r.slot(to) == nil; to++ {
		continue
	}
	if r.ready > r.base {
		before = *r.slot(r.ready - 1)
	}
	return r.ready, to, before
}

// span describes which messages a ring has.
type span struct {
	base, end eventstore.Offset // end is the offset after the last known commit
	first     eventstore.Offset // the stream's first offset
	closed    bool              // the stream is closed, and ends at the offset in final
	final     eventstore.Offset
	wake      <-chan struct{} // closed when there are more messages; nil if there are messages now
}

// read returns messages from offset n on, at most room of them. If it returns none, either
// n lies before the ring, or the caller can wait for wake.
func (r *ring) read(n eventstore.Offset, room int) ([]*eventstore.StreamMessage, span, error) {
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

func (r *ring) readLocked(n eventstore.Offset, room int) (messages []*eventstore.StreamMessage, s span, err error) {
	s = r.spanLocked()
	if r.err != nil {
		return nil, s, r.err
	}
	count, bytes := 0, 0
	for o := n; o >= r.base && o < r.ready && count < room; o++ {
		m := *r.slot(o)
		if bytes += len(m.Payload) + len(m.Headers); count > 0 && bytes > batchBytes {
			break
		}
		count++
	}
	if count > 0 {
		messages = make([]*eventstore.StreamMessage, count)
		for i := range messages {
			messages[i] = *r.slot(n + eventstore.Offset(i))
		}
	}
	return messages, s, nil
}

func (r *ring) span() span {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.spanLocked()
}

func (r *ring) spanLocked() span {
	return span{base: r.base, end: r.end, first: r.first, closed: r.closed, final: r.final}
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
