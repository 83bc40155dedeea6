package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

type batchHandler func(context.Context, []Message) error

// subscription keeps the state that all its connections share: the received messages, and
// the handlers that process them.
type subscription struct {
	client *Client
	stream string
	config SubscribeConfig
	handle batchHandler
	// changed is signaled when there are new commits or acks.
	changed      chan struct{}
	handlersDone chan struct{}    // closed after all handlers have ended
	lanes        *keyedQueue[int] // one FIFO of entry numbers per routing key; nil if messages are handled sequentially

	mu         sync.Mutex
	ready      sync.Cond // uses mu; signaled on new messages and on close
	closed     bool
	err        error           // the error of a handler
	epoch      domain.Position // changes when the stream is restored or recreated; 0 before the first connection
	log        domain.LogID    // to which the offsets belong
	sessions   int             // number of connections so far
	generation domain.Position // the point's generation, which a reset changes
	reader     domain.Reader
	paused     string // why the point is paused; used only by the goroutine that reads the socket
	group      bool
	member     string
	leases     []domain.Lease // partitions assigned to this group member
	// handover is set if the server expects a HandoverFrame, by which a group member gives up a partition whose lease
	// was revoked. handovers maps each such lease to the offset that its partition will reach once the running handlers
	// return.
	handover  bool
	handovers offsets

	// entries holds the received messages in arrival order, each identified by a running sequence number. s.first is
	// the sequence number of entries[0], and s.taken that of the first entry still waiting for a handler.
	entries      []entry
	first, taken int
	// receivedEnd is the offset after the last received message. It applies only outside a consumer group.
	receivedEnd domain.Offset
	order       offsetChecker
	// handledBelow maps each partition lease to the offset below which all messages were handled. Outside a consumer group, the
	// only key is the zero lease.
	handledBelow  map[domain.Lease]domain.Offset
	handled       int // number of handled messages
	reportedCount int // number of handled messages as of the last ack or commit
	// firstSessionAfterReset is the sequence number of the first connection after the replication point was last reset.
	// Messages received on earlier connections are ignored. The confirmed field is the offset after the last commit
	// that the server confirmed.
	firstSessionAfterReset int
	confirmed              domain.Offset
	withdrawn              chan struct{} // closed when a reset invalidates the received messages
	pointMoved             bool          // the server reported that the point was moved
	progressMarkedAt       time.Time     // when this group member last recorded progress past filtered-out messages
}

// entry is a received message or a mark. A mark records progress past filtered-out messages at the end of a frame.
type entry struct {
	message      *api.StreamMessage
	log          domain.LogID
	epoch        domain.Position
	generation   domain.Position
	reader       domain.Reader
	next         domain.Offset // the offset that follows this entry
	session      int
	done         bool
	progressOnly bool           // no message: the entry only records progress past filtered-out ones
	leases       []domain.Lease // for a progress-only entry in a group: the partition leases that it advances
}

func (e *entry) value() Message { return Message{*e.message, e.epoch, e.generation, e.reader, e.log} }

func newSubscription(c *Client, stream string, config SubscribeConfig, handle batchHandler) *subscription {
	s := &subscription{
		client: c, stream: stream, config: config, handle: handle, member: config.Member,
		changed: make(chan struct{}, 1), handlersDone: make(chan struct{}), handledBelow: map[domain.Lease]domain.Offset{},
		handover: config.Point != "", handovers: offsets{}, withdrawn: make(chan struct{}),
	}
	if s.member == "" && config.Point != "" {
		s.member = rand.Text()
	}
	s.ready.L = &s.mu
	if config.Concurrency > 1 {
		s.lanes = newKeyedQueue[int]()
	}
	return s
}

// begin starts a new connection.
func (s *subscription) begin(frame *api.SubscribedFrame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.epoch == 0:
		s.epoch, s.receivedEnd = frame.Epoch, frame.Next
		s.group = frame.Leases != nil
	case s.group && !frame.Resumed:
		return &finalError{api.NewProblem(domain.PointNotFound, fmt.Sprintf("The point %s was deleted.", s.config.Point))}
	case !s.group && s.config.Point == "" && frame.Next != s.receivedEnd:
		return &finalError{&GapError{Want: s.receivedEnd, Got: frame.Next}}
	}
	// Accept a changed epoch: the database was restored, but the stream still has all messages received so far.
	s.epoch, s.log = frame.Epoch, frame.Log
	s.sessions++
	// A changed generation means that an operator has reset the replication point. With older servers, the only sign of
	// a reset is a start offset before the last commit.
	renewed := frame.Resumed && s.generation != 0 && frame.Generation != s.generation
	moved := s.pointMoved || renewed || (!s.group && frame.Next < s.confirmed)
	s.pointMoved, s.generation = false, frame.Generation
	s.member, s.reader = frame.Member, frame.Reader
	s.leases = frame.Leases
	clear(s.handovers)
	s.order = newOffsetChecker(s.config.Key != "" || frame.Filtered, s.group, frame.Next)
	if s.group || moved {
		// The buffered messages are obsolete: reassigned, skipped by the reset, or about to be redelivered.
		s.firstSessionAfterReset = s.sessions
		close(s.withdrawn)
		s.withdrawn = make(chan struct{})
		clear(s.handledBelow)
		s.forget(func(*entry) bool { return true })
	}
	if moved {
		s.receivedEnd, s.confirmed = frame.Next, 0
	} else if frame.Next > s.receivedEnd {
		s.receivedEnd = frame.Next // an operator has moved the point forward
	}
	return nil
}

// obsoleteSignal returns a channel that is closed when the messages received so far become obsolete.
func (s *subscription) obsoleteSignal() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.withdrawn
}

// forget removes the waiting messages that match. The caller holds mu.
func (s *subscription) forget(match func(*entry) bool) {
	drop := func(e *entry) { *e = entry{progressOnly: true, done: true} }
	if s.lanes != nil {
		for _, number := range s.lanes.drop(func(number int) bool { return match(&s.entries[number-s.first]) }) {
			drop(&s.entries[number-s.first])
		}
	} else {
		waiting := s.entries[s.taken-s.first:]
		for i := range waiting {
			if !waiting[i].progressOnly && match(&waiting[i]) {
				drop(&waiting[i])
			}
		}
	}
	s.advance()
}

// accept adds received messages, and the offset after them.
func (s *subscription) accept(messages []api.StreamMessage, next domain.Offset) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	for i := range messages {
		m := &messages[i]
		if err := s.order.check(m); err != nil {
			return &finalError{err}
		}
		if !s.group && m.Offset < s.receivedEnd {
			continue // already buffered or handled
		}
		s.add(entry{message: m, log: s.log, epoch: s.epoch, generation: s.generation, reader: s.reader, next: m.Offset + 1, session: s.sessions})
		s.receivedEnd = max(s.receivedEnd, m.Offset+1)
	}
	if err := s.order.checkNextOffset(next); err != nil {
		return &finalError{err}
	}
	switch {
	case !s.group && next > s.receivedEnd:
		s.add(entry{next: next, session: s.sessions, progressOnly: true, done: true})
		s.receivedEnd = next
	case s.group && s.config.Key != "" && time.Since(s.progressMarkedAt) > progressMarkInterval:
		// The client must commit past the messages that its key pattern filters out.
		s.add(entry{next: next, session: s.sessions, progressOnly: true, done: true, leases: s.leases})
		s.progressMarkedAt = time.Now()
	}
	s.advance()
	if s.lanes == nil {
		s.ready.Signal()
	}
	return nil
}

func (s *subscription) add(e entry) {
	s.entries = append(s.entries, e)
	if s.lanes != nil && !e.progressOnly {
		s.lanes.push(e.message.RoutingKey, true, s.first+len(s.entries)-1)
	}
}

// advance removes handled entries from the front. The caller holds mu.
func (s *subscription) advance() {
	n := 0
	for n < len(s.entries) && s.entries[n].done {
		e := &s.entries[n]
		switch {
		case e.session < s.firstSessionAfterReset:
		case !e.progressOnly:
			s.handledBelow[e.message.Lease] = e.next
			s.handled++
		case s.group:
			for _, by := range e.leases {
				s.handledBelow[by] = e.next
			}
		default:
			s.handledBelow[domain.Lease{}] = e.next
		}
		*e = entry{} // frees the message's memory
		n++
	}
	s.entries = s.entries[n:]
	s.first += n
	s.taken = max(s.taken, s.first)
	if n > 0 && (s.commits() || s.owesAck()) {
		signal(s.changed)
	}
}

func (s *subscription) commits() bool { return s.config.Point != "" && !s.config.NoCommit }

// owesAck reports whether an ack is due, to keep the server's flow-control window open. The caller holds mu.
func (s *subscription) owesAck() bool { return s.handled-s.reportedCount >= max(1, s.config.Window/4) }

// signal does a non-blocking send on a wake-up channel.
func signal(tokens chan struct{}) {
	select {
	case tokens <- struct{}{}:
	default:
	}
}

// progressMarkInterval is how often a group member commits past the messages that its key pattern filters out.
const progressMarkInterval = time.Second

// startHandlers starts the handlers. It calls stop when a handler returns an error.
func (s *subscription) startHandlers(ctx context.Context, stop context.CancelCauseFunc) *sync.WaitGroup {
	var workers sync.WaitGroup
	for range s.config.Concurrency {
		workers.Go(func() {
			for {
				number, batch := s.takeBatch()
				if len(batch) == 0 {
					return
				}
				s.call(ctx, number, batch, stop)
			}
		})
	}
	go func() {
		workers.Wait()
		close(s.handlersDone)
	}()
	return &workers
}

// takeBatch waits for the next batch of messages for a handler, and returns it with the sequence number of its first buffer
// entry. The batch is empty once the subscription has ended.
func (s *subscription) takeBatch() (number int, batch []Message) {
	if s.lanes != nil {
		numbers := s.lanes.next(1)
		if len(numbers) == 0 {
			return 0, nil
		}
		number := numbers[0]
		s.mu.Lock()
		defer s.mu.Unlock()
		return number, []Message{s.entries[number-s.first].value()}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		for s.taken-s.first < len(s.entries) && s.entries[s.taken-s.first].progressOnly {
			s.taken++
		}
		if s.closed {
			return 0, nil
		}
		if s.taken-s.first < len(s.entries) {
			break
		}
		s.ready.Wait()
	}
	number = s.taken
	batch = make([]Message, 0, min(s.config.MaxBatch, len(s.entries)-(s.taken-s.first)))
	for s.taken-s.first < len(s.entries) && len(batch) < s.config.MaxBatch {
		e := &s.entries[s.taken-s.first]
		if e.progressOnly {
			break
		}
		batch = append(batch, e.value())
		s.taken++
	}
	return number, batch
}

// call runs the handler for a batch of successive entries. It calls stop after an error.
func (s *subscription) call(ctx context.Context, number int, batch []Message, stop context.CancelCauseFunc) {
	err := errGoexit
	defer func() {
		if s.recordResult(ctx, number, batch, err); err != nil {
			stop(err)
		}
	}()
	err = recoverPanic(func() error { return s.handle(handled.With(ctx, batch, identifyMessage), batch) })
}

// recordResult notes the result of a handler.
func (s *subscription) recordResult(ctx context.Context, number int, batch []Message, err error) {
	succeeded := err == nil || isCleanStop(err)
	s.mu.Lock()
	if succeeded {
		for i := range batch {
			s.entries[number-s.first+i].done = true
		}
		s.advance()
		if len(s.handovers) > 0 {
			signal(s.changed)
		}
	} else if s.err == nil && (ctx.Err() == nil || !errors.Is(err, context.Canceled)) {
		s.err = fmt.Errorf("handle offset %d: %w", batch[0].Offset, err)
	}
	if err != nil {
		s.stopDispatch()
	}
	s.mu.Unlock()
	if s.lanes != nil && succeeded {
		s.lanes.finish(batch[0].RoutingKey)
	}
}

// close ends the delivery to handlers.
func (s *subscription) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopDispatch()
}

// stopDispatch stops passing messages to handlers. Unlike with close, the caller holds mu.
func (s *subscription) stopDispatch() {
	s.closed = true
	s.ready.Broadcast()
	if s.lanes != nil {
		s.lanes.close()
	}
}

func (s *subscription) failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}
