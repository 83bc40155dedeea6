package replication

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// HubConfig configures a hub. A limit of 0 means its default.
type HubConfig struct {
	Pool   *pgxpool.Pool
	Logger *slog.Logger
	// Points are the replication points. Without them, the hub refuses requests that name a
	// point.
	Points *Points
	// Parking is required if any of those points holds keys.
	Parking Parking
	// Notifier reports new messages while the hub has no WAL tail. Default: only the tail reports them.
	Notifier *eventstore.Notifier

	// RingMessages and RingBytes limit a stream's ring buffer, which holds its newest messages. Default: 8,192
	// messages, 8 MiB.
	RingMessages int
	RingBytes    int
	// RingsBytes limits the total size of all ring buffers. Above it, the least recently written shrinks first.
	// Default: 64 MiB.
	RingsBytes int
	// PagesBytes is the size of the read budget, which limits the messages that subscriptions have read and not yet sent.
	// Default: 48 MiB.
	PagesBytes int
	// Readers is the number of subscriptions that read the table at a time. Default: 4.
	Readers int
	// LostAfter is the time for which the table may lack messages that the tail announced.
	// After that, they count as lost. Default: 10 s.
	LostAfter time.Duration
}

func (c HubConfig) withDefaults() HubConfig {
	c.RingMessages = cmp.Or(c.RingMessages, 8192)
	c.RingBytes = cmp.Or(c.RingBytes, 8<<20)
	c.RingsBytes = cmp.Or(c.RingsBytes, 64<<20)
	c.Readers = cmp.Or(c.Readers, 4)
	c.LostAfter = cmp.Or(c.LostAfter, 10*time.Second)
	return c
}

// fillWorkers is the number of goroutines that read missing messages for rings. They do not
// count as Readers.
const fillWorkers = 2

// maxStagedBytes is how many bytes of messages the hub buffers from the WAL tail before it flushes them without being
// asked.
const maxStagedBytes = 1 << 20

// Hub fans out the messages of streams to all subscriptions of the broker. It is the Sink of a WAL tail, from which it
// takes each committed message once. Without a tail, it polls the log table every second, and after each Poke.
type Hub struct {
	config            HubConfig
	pageReadSemaphore chan struct{} // semaphore for subscriptions that read the log table
	pollNow           chan struct{} // triggers a poll of the database
	wakeFillWorker    chan struct{} // wakes a worker that loads missing messages into rings
	pageReads         pageReadGroup
	newContext        func() (context.Context, context.CancelFunc) // returns a context that ends with the hub
	cancelPageReads   context.CancelFunc

	ringsBytes     atomic.Int64
	readBudget     *readbudget.Pool
	deliveredCount atomic.Int64 // messages that subscriptions returned

	mu                   sync.Mutex
	rings                map[domain.ChannelID]*ring
	deliveredByStream    map[domain.ChannelID]*atomic.Int64 // delivered, by stream; an entry outlives its ring
	connectionGeneration int                                // incremented when the tail starts or stops, or a poll fails
	tailLive             bool
	pollRequested        map[domain.ChannelID]bool
	fullPollRequested    bool
	fillQueue            []*ring // rings that wait for their missing messages to be loaded
	stopped              bool

	evictionMu       sync.Mutex
	lastErasedEvent  domain.Position // last message.erased event seen
	lastIndexedEvent domain.Position // last stream.indexed event seen
	erasureCount     atomic.Int64    // rises when the rings have been emptied after an erasure

	fullPollSchedule eventstore.QuietScan // decides when to poll all streams; only pollStreamsLoop uses it

	// Only the tail's goroutine uses these fields.
	dirtyRings  []*ring
	bytesStaged int // size of the staged messages in bytes
	flushCount  int64
}

// NewHub returns a hub. It serves subscriptions after Run has been called.
func NewHub(config HubConfig) *Hub {
	config = config.withDefaults()
	base, halt := context.WithCancel(context.Background())
	h := &Hub{
		newContext:        func() (context.Context, context.CancelFunc) { return context.WithCancel(base) },
		cancelPageReads:   halt,
		config:            config,
		readBudget:        readbudget.New(config.PagesBytes),
		pageReadSemaphore: make(chan struct{}, config.Readers),
		pollNow:           make(chan struct{}, 1),
		wakeFillWorker:    make(chan struct{}, 1),
		rings:             map[domain.ChannelID]*ring{},
		pollRequested:     map[domain.ChannelID]bool{},

		deliveredByStream: map[domain.ChannelID]*atomic.Int64{},
	}
	if config.Notifier != nil {
		config.Notifier.Subscribe(h.Poke)
	}
	return h
}

// ReadBudget returns the read budget of the subscriptions, so that other readers of streams can share it.
func (h *Hub) ReadBudget() *readbudget.Pool { return h.readBudget }

// Run keeps the rings up to date until ctx ends. Then it ends all subscriptions.
func (h *Hub) Run(ctx context.Context) error {
	var group errgroup.Group
	group.Go(func() error { return h.pollStreamsLoop(ctx) })
	for range fillWorkers {
		group.Go(func() error { return h.fillRings(ctx) })
	}
	err := group.Wait()
	h.Stop()
	h.pageReads.stop()
	return err
}

// Stop ends all subscriptions with shutting_down, and refuses new ones.
func (h *Hub) Stop() {
	h.mu.Lock()
	h.stopped = true
	rings := h.allRings()
	h.mu.Unlock()
	for _, r := range rings {
		r.fail(shuttingDownError())
	}
	h.cancelPageReads()
}

func shuttingDownError() *domain.Error {
	return domain.NewError(domain.ShuttingDown, "The broker is stopping.")
}

// allRings returns all ring buffers. The caller holds mu.
func (h *Hub) allRings() []*ring {
	rings := make([]*ring, 0, len(h.rings))
	for _, r := range h.rings {
		rings = append(rings, r)
	}
	return rings
}

// Live implements Sink.
func (h *Hub) Live() { h.setTailLive(true) }

// Interrupted implements Sink.
func (h *Hub) Interrupted() { h.setTailLive(false) }

// setTailLive starts a new generation when the WAL tail starts or stops. In each generation, the hub queries the end offsets
// of its streams again.
func (h *Hub) setTailLive(live bool) {
	h.mu.Lock()
	h.tailLive = live
	h.connectionGeneration++
	h.mu.Unlock()
	h.Poke(eventstore.AnyChannel)
}

// Wants implements Sink. A subscription that begins later finds the skipped messages in the log table.
func (h *Hub) Wants(channel domain.ChannelID, _ domain.Offset) bool {
	return h.ringOf(channel) != nil
}

// Message implements Sink.
func (h *Hub) Message(channel domain.ChannelID, m *domain.StreamMessage) {
	r := h.ringOf(channel)
	if r == nil {
		return
	}
	h.markDirty(r)
	r.staged = append(r.staged, m)
	if h.bytesStaged += m.Size(); h.bytesStaged > maxStagedBytes {
		h.Flush()
	}
}

// Batch implements Sink.
func (h *Hub) Batch(channel domain.ChannelID, first domain.Offset, n int) {
	r := h.ringOf(channel)
	if r == nil {
		return
	}
	h.markDirty(r)
	h.flushStaged(r) // earlier messages that await a flush must enter the ring buffer first
	r.updateAndWake(func() {
		r.advanceEnd(first)
		r.advanceEnd(first + domain.Offset(n))
	})
}

func (h *Hub) markDirty(r *ring) {
	if !r.dirty {
		r.dirty = true
		h.dirtyRings = append(h.dirtyRings, r)
	}
}

// flushStaged moves the messages received since the last flush into their ring buffer.
func (h *Hub) flushStaged(r *ring) {
	if len(r.staged) == 0 {
		return
	}
	generation, _ := h.tailState()
	r.updateAndWake(func() {
		last := r.staged[len(r.staged)-1]
		if r.syncedGeneration < generation {
			r.advanceEnd(last.Offset + 1) // only reserve slots, to be loaded once the ring is verified against the table
		} else {
			r.put(r.staged)
			r.recordDelivered(deliveredRowOf(last), generation)
		}
		r.lastWriteFlushCount = h.flushCount
	})
	clear(r.staged)
	r.staged = r.staged[:0]
}

// Flush implements Sink.
func (h *Hub) Flush() {
	h.flushCount++
	for _, r := range h.dirtyRings {
		h.flushStaged(r)
		r.dirty = false
		if r.hasHoles() {
			h.scheduleFill(r)
		}
	}
	clear(h.dirtyRings)
	h.dirtyRings = h.dirtyRings[:0]
	h.bytesStaged = 0
	h.trimRings()
}

// trimRings trims the least recently written ring buffers until their total size is within the limit.
func (h *Hub) trimRings() {
	if h.ringsBytes.Load() <= int64(h.config.RingsBytes) {
		return
	}
	h.mu.Lock()
	rings := h.allRings()
	h.mu.Unlock()
	used := make(map[*ring]int64, len(rings))
	for _, r := range rings {
		r.updateAndWake(func() { used[r] = r.lastWriteFlushCount })
	}
	slices.SortFunc(rings, func(a, b *ring) int { return cmp.Compare(used[a], used[b]) })
	for _, r := range rings {
		excess := h.ringsBytes.Load() - int64(h.config.RingsBytes)*7/8
		if excess <= 0 {
			return
		}
		r.updateAndWake(func() { r.trimToBytes(max(0, r.bytes-int(excess))) })
	}
}

// Reading reports whether this broker has a subscription to a stream.
func (h *Hub) Reading() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.rings) > 0
}

// acquireRing returns the ring of a stream and counts one more subscription. From now on, the
// hub takes the stream's messages from the tail.
func (h *Hub) acquireRing(s streamState) (*ring, error) {
	channel := s.channel
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stopped {
		return nil, shuttingDownError()
	}
	r := h.rings[channel]
	if r == nil {
		r = &ring{
			channel: channel, streamName: s.name, epoch: s.epoch, allRingsBytes: &h.ringsBytes, ended: make(chan struct{}), syncedGeneration: -1,
			limits: ringLimits{messages: h.config.RingMessages, bytes: h.config.RingBytes}, deliveredCount: h.deliveryCounter(channel),
		}
		h.rings[channel] = r
	}
	r.subscriberCount++
	return r, nil
}

// releaseRing removes a subscription from its ring. The ring ends with its last subscription.
func (h *Hub) releaseRing(r *ring) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r.subscriberCount--
	if r.subscriberCount > 0 {
		return
	}
	if h.rings[r.channel] == r { // a new ring buffer may already have replaced this one
		delete(h.rings, r.channel)
	}
	r.updateAndWake(func() {
		r.evictBefore(r.end)
		r.slots = nil
	})
	r.fail(shuttingDownError()) // stops any worker that is still loading messages into this ring buffer
}

// maxIdleCounters bounds the memory for the counters of streams without subscribers, which may have been deleted.
const maxIdleCounters = 100_000

// Delivered returns how many messages subscriptions have returned.
func (h *Hub) Delivered() int64 { return h.deliveredCount.Load() }

// DeliveredFrom is like Delivered, for one stream. The count may restart at 0 while the stream has no subscribers.
func (h *Hub) DeliveredFrom(stream domain.ChannelID) int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	if counter := h.deliveredByStream[stream]; counter != nil {
		return counter.Load()
	}
	return 0
}

// deliveryCounter returns the counter of a stream, and creates it if needed. The caller holds h.mu.
func (h *Hub) deliveryCounter(stream domain.ChannelID) *atomic.Int64 {
	if h.deliveredByStream[stream] == nil {
		if len(h.deliveredByStream) >= len(h.rings)+maxIdleCounters {
			maps.DeleteFunc(h.deliveredByStream, func(id domain.ChannelID, _ *atomic.Int64) bool { return h.rings[id] == nil })
		}
		h.deliveredByStream[stream] = new(atomic.Int64)
	}
	return h.deliveredByStream[stream]
}
