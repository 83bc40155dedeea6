package replication

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/matching"
	"leat/eventstore/readbudget"
	"leat/eventstore/spec"
	"leat/eventstore/streamlog"
)

// maxBatchMessages and maxBatchBytes are the size limits of a batch. A single message may be larger.
const (
	maxBatchMessages = 500
	maxBatchBytes    = 512 << 10
)

// ErrClosed is the error of Next after Close.
var ErrClosed = errors.New("the subscription is closed")

// Subscription delivers the messages of a stream to one consumer. It reads from the
// stream's ring, or from the table if its position lies before the ring. It has a goroutine
// only while it reads the table.
//
// Only one caller may use Next at a time. Other methods may run at the same time.
type Subscription struct {
	hub             *Hub
	ring            *ring
	stream          streamState
	request         domain.SubscribeRequest
	membership      *membership // nil without a replication point
	pattern         eventstore.Pattern
	client          *readbudget.Client // nil if the subscriber is within the broker
	subscribedReply domain.Subscribed
	startPageRead   func(c streamlog.Cursor, below domain.Offset) // starts the read of a page
	cancelPageRead  context.CancelFunc                            // cancels the running page read
	closed          chan struct{}
	windowFreed     chan struct{} // tells Next that the flow-control window has room
	pageArrived     chan struct{} // tells Next that a page has arrived
	acceptsErased   atomic.Bool   // see domain.Subscribed.AcceptErased

	// Only Next uses these fields.
	pageCursor          streamlog.Cursor // the next read of the table begins here
	page                []*domain.StreamMessage
	pageReadRunning     bool
	membershipChanged   bool      // the membership has changed
	reportedPauseReason string    // the pause reason last reported to the subscriber
	reportedFullWindow  bool      // a batch has had WindowFull
	erasureCount        int64     // the hub's, when the subscription last followed it
	heldKeys            *heldKeys // nil unless the point holds keys
	examinedStop        string    // the pause reason for which a try was last considered, with the present partitions
	err                 error     // why the subscription ended

	mu             sync.Mutex
	next           domain.Offset              // the subscription has delivered or skipped all messages before it
	partitions     map[int]*assignedPartition // by partition
	prefetchedPage *pageResult                // result of the page read in progress
	sending        *readbudget.Hold           // memory of the current page, or else of the last batch from the ring
	reclaimed      bool                       // the read budget has taken memory back, so Next has to drop the pages
	closeCalled    bool                       // Close was called
	acceptsTry     bool                       // see domain.Subscribed.AcceptTry
	hadPartitions  [maxPartitions]bool        // those of which the subscriber has received messages
	try            *try                       // nil unless one is running; only Next changes it
}

// Subscribe begins a subscription. If the request is not valid, the error is an
// *domain.Error.
func (h *Hub) Subscribe(ctx context.Context, request domain.SubscribeRequest) (*Subscription, error) {
	s, err := h.subscribe(ctx, request)
	if err != nil {
		return nil, eventstore.FromPg(err)
	}
	return s, nil
}

func (h *Hub) subscribe(ctx context.Context, request domain.SubscribeRequest) (*Subscription, error) {
	s := &Subscription{
		hub: h, request: request, client: readbudget.ClientOf(ctx), partitions: map[int]*assignedPartition{0: {}},
		closed: make(chan struct{}), windowFreed: make(chan struct{}, 1), pageArrived: make(chan struct{}, 1),
		erasureCount: h.erasureCount.Load(),
	}
	if err := s.validateRequest(); err != nil {
		return nil, err
	}
	if err := s.resolveStart(ctx); err != nil {
		return nil, err
	}
	if err := s.attachToRing(ctx); err != nil {
		if s.membership != nil {
			s.membership.leave()
		}
		return nil, err
	}
	if s.membership != nil {
		s.membership.setSkippedRangeFunc(s.skippedRange)
	}
	reading, cancel := h.newContext()
	s.cancelPageRead = cancel
	s.startPageRead = func(c streamlog.Cursor, below domain.Offset) {
		if h.pageReads.begin() {
			go s.readPageWithRetry(reading, c, below)
		}
	}
	return s, nil
}

// validateRequest refuses requests that are invalid for any stream.
func (s *Subscription) validateRequest() error {
	if s.request.Pattern != "" {
		var err error
		if s.pattern, err = eventstore.ParsePattern(s.request.Pattern); err != nil {
			return withErrorField("key", err)
		}
	}
	switch {
	case !eventstore.IsName(s.request.Stream):
		return streamNotFoundError(s.request.Stream)
	case s.request.Window < 0:
		return invalidFieldError("window", "must not be negative")
	case s.request.Point != "" && s.hub.config.Points == nil:
		return domain.NewError(domain.PointNotFound, "This broker keeps no replication points.")
	case s.request.Point != "":
		return nil
	case s.request.Partitions != 0:
		return invalidFieldError("partitions", "needs a point")
	case s.request.Member != "":
		return invalidFieldError("member", "needs a point")
	default:
		return nil
	}
}

// withErrorField adds the name of the invalid field to an error.
func withErrorField(field string, err error) error {
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Field == "" {
		e.Field = field
	}
	return err
}

// resolveStart finds the stream, and the offset at which the subscription begins.
func (s *Subscription) resolveStart(ctx context.Context) (err error) {
	if s.request.Point == "" {
		s.stream, s.next, err = s.hub.findStart(ctx, s.request.Stream, s.request.Start)
	} else {
		err = s.join(ctx)
	}
	if err != nil {
		return err
	}
	s.pageCursor = streamlog.Cursor{Channel: s.stream.channel, Next: s.next}
	s.subscribedReply.Stream = s.stream.name
	s.subscribedReply.Next = s.positionAt(s.next)
	s.subscribedReply.First = s.stream.first
	s.subscribedReply.End = max(s.stream.end, s.next)
	return nil
}

// attachToRing connects the subscription with the ring of its stream. From now on, it misses no
// message.
func (s *Subscription) attachToRing(ctx context.Context) (err error) {
	if s.ring, err = s.hub.acquireRing(s.stream); err != nil {
		return err
	}
	otherEpoch := s.ring.epoch != s.stream.epoch
	if otherEpoch {
		s.hub.invalidateRings() // the ring buffer's epoch and ours differ: force a recheck to see which is stale
	}
	if err = s.hub.syncRing(ctx, s.ring, s.stream.name); err == nil && !otherEpoch {
		return nil
	}
	forgotten := s.hub.ringOf(s.stream.channel) != s.ring
	s.hub.releaseRing(s.ring)
	switch {
	case forgotten && (isOffsetAhead(err) || otherEpoch): // the stale ring buffer was discarded, so retry with a new one
		return s.attachToRing(ctx)
	case err == nil || errors.Is(err, errDatabaseRestored):
		return resubscribeError(s.stream.name)
	default:
		return err
	}
}

// Subscribed returns the position at which the subscription began.
func (s *Subscription) Subscribed() domain.Subscribed { return s.subscribedReply }

// Close ends the subscription. A caller may call it at any time, and more than once.
func (s *Subscription) Close() {
	if s.membership != nil {
		s.membership.leave()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closeCalled {
		return
	}
	s.closeCalled = true
	close(s.closed)
	s.cancelPageRead()
	s.hub.releaseRing(s.ring)
	s.releasePages()
}

// messageFilter reports whether a message is for a point. leat_core.selects does the same for readers in SQL.
type messageFilter func(m *domain.StreamMessage) bool

// filterOf compiles a replication point's match rule, as validated by leat_core.checked_match, into a message filter.
// It returns nil if the point accepts all messages.
func filterOf(match *spec.Match) (messageFilter, error) {
	selects, err := matching.NewFilter(match)
	if selects == nil {
		return nil, err
	}
	return func(m *domain.StreamMessage) bool { return selects(m.RoutingKey, m.Headers) }, nil
}

// normalizeKeyPattern normalizes a subscriber's routing key pattern for leat.points, where "" means all keys.
func normalizeKeyPattern(pattern string) string {
	if pattern == "#" {
		return ""
	}
	return pattern
}
