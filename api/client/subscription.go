package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

type batchHandler func(context.Context, []Message) error

// subscription keeps the state that all its connections share: the received messages, and
// the handlers that process them.
//
//	Subscribe -> keepConnected: again after each loss -> runSession
//	                                             |- readLoop: frames -> subscription -> handlers
//	                                             '- commitWriter: acks, commits <----------'
//
// After a reconnect, the client asks for the offset after the last message that it has received. A replication point
// resumes at its last commit instead, so the client drops the messages that it already has.
type subscription struct {
	stopSignal

	client *Client
	stream string
	config SubscribeConfig
	handle batchHandler
	log    *slog.Logger
	// wakeWriter is signaled when there are new commits or acks.
	wakeWriter    chan struct{}
	handlersDone  chan struct{}    // closed after all handlers have ended
	dispatchQueue *keyedQueue[int] // one FIFO of entry numbers per routing key; nil if messages are handled sequentially
	pause         atomic.Pointer[pointPause]
	snoozeLogged  atomic.Bool

	mu              sync.Mutex
	entryAdded      sync.Cond // uses mu; signaled on new messages, after a pause and on close
	closed          bool
	handlerErr      error           // the error of a handler
	epoch           domain.Position // changes when the stream is restored or recreated; 0 before the first connection
	logID           domain.LogID    // to which the offsets belong
	sessionCount    int             // number of connections so far
	pointGeneration domain.Position // the point's generation, which a reset changes
	readerID        domain.Reader
	pauseReason     string // why the point is paused; used only by the goroutine that reads the socket
	role            string // what was last logged about being active or a standby; used only by that goroutine too
	inGroup         bool
	partitionCount  int
	splitSession    int // the first session with this partitionCount
	memberName      string
	leases          []domain.Lease // partitions assigned to this group member
	hadPartitions   map[int]bool   // with ReportFailures: those of which it has received messages
	// pendingHandovers maps each revoked lease to the offset that its partition will reach once the running handlers
	// return. A HandoverFrame then gives up the partition.
	pendingHandovers offsetsByLease
	// acksAtOnce is set while the window may be full before a quarter of Window is handled, so that acks must not wait
	// for that.
	acksAtOnce bool

	// entries holds the received messages in arrival order, each identified by a running sequence number.
	// firstEntrySeq is that of entries[0], and nextDispatchSeq that of the first entry still waiting for a handler.
	entries                        []bufferEntry
	firstEntrySeq, nextDispatchSeq int
	// nextReceiveOffset is the offset after the last received message. It applies only outside a consumer group.
	nextReceiveOffset domain.Offset
	offsetChecker     offsetChecker
	finished          finishedOffsets
	// handledBelow maps each partition lease to the offset below which all messages were handled. Outside a consumer group, the
	// only key is the zero lease.
	handledBelow     map[domain.Lease]domain.Offset
	handledCount     int // number of handled messages
	handledAtLastAck int // number of handled messages as of the last ack or commit
	// firstSessionAfterReset is the sequence number of the first connection after the replication point was last reset.
	// Messages received on earlier connections are ignored. The confirmed field is the offset after the last commit
	// that the server confirmed.
	firstSessionAfterReset int
	committedOffset        domain.Offset
	invalidated            chan struct{} // closed when the received messages are withdrawn
	pointMoved             bool          // the server reported that the point was moved
	progressMarkedAt       time.Time     // when this group member last recorded progress past filtered-out messages
}

// bufferEntry is a received message or a mark. A mark records progress past filtered-out messages at the end of a frame.
type bufferEntry struct {
	message         *api.StreamMessage
	key             string // in dispatchQueue; an erasure removes it from the message
	logID           domain.LogID
	epoch           domain.Position
	pointGeneration domain.Position
	readerID        domain.Reader
	nextOffset      domain.Offset // the offset that follows this entry
	session         int
	handled         bool
	progressOnly    bool           // no message: the entry only records progress past filtered-out ones
	leases          []domain.Lease // for a progress-only entry in a group: the partition leases that it advances
}

func (e *bufferEntry) toMessage() Message {
	return Message{*e.message, e.epoch, e.pointGeneration, e.readerID, e.logID}
}

func newSubscription(c *Client, stream string, config SubscribeConfig, handle batchHandler) *subscription {
	s := &subscription{
		client: c, stream: stream, config: config, handle: handle, memberName: config.Member,
		wakeWriter: make(chan struct{}, 1), handlersDone: make(chan struct{}), handledBelow: map[domain.Lease]domain.Offset{},
		pendingHandovers: offsetsByLease{}, invalidated: make(chan struct{}), hadPartitions: map[int]bool{},
	}
	if s.memberName == "" && config.Point != "" {
		s.memberName = rand.Text()
	}
	s.log = config.Logger.With("stream", stream)
	if config.Point != "" {
		s.log = s.log.With("point", config.Point)
	}
	s.entryAdded.L = &s.mu
	s.pause.Store(newPointPause())
	if config.Concurrency > 1 {
		s.dispatchQueue = newKeyedQueue[int]()
		s.dispatchQueue.mustWait = func(int) bool { return s.isPaused() || s.isStopping() }
	}
	return s
}

// beginSession starts a new connection.
func (s *subscription) beginSession(frame *api.SubscribedFrame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.epoch == 0:
		s.epoch = frame.Epoch
		s.nextReceiveOffset = frame.Next
	case s.inGroup && !frame.Resumed:
		return &permanentError{api.NewProblem(domain.PointNotFound, fmt.Sprintf("The point %s was deleted.", s.config.Point))}
	case !s.inGroup && s.config.Point == "" && frame.Next != s.nextReceiveOffset:
		return &permanentError{&GapError{Want: s.nextReceiveOffset, Got: frame.Next}}
	}
	// Accept a changed epoch: the database was restored, but the stream still has all messages received so far.
	s.epoch = frame.Epoch
	s.logID = frame.Log
	s.inGroup = frame.Leases != nil // an operator can change this, which also begins a new generation
	s.sessionCount++
	if frame.PartitionCount != s.partitionCount {
		s.partitionCount = frame.PartitionCount
		s.splitSession = s.sessionCount
	}
	// A changed generation means that an operator has reset the replication point. A start offset before the last
	// commit means that the database has lost that commit, as in a restore.
	renewed := frame.Resumed && s.pointGeneration != 0 && frame.Generation != s.pointGeneration
	paused := s.isPaused() || frame.Paused != "" // the broker reports erasures only for the messages of this connection
	moved := s.pointMoved || renewed || paused || (!s.inGroup && frame.Next < s.committedOffset)
	s.pointMoved = false
	s.pointGeneration = frame.Generation
	s.memberName = frame.Member
	s.readerID = frame.Reader
	s.leases = frame.Leases
	clear(s.pendingHandovers)
	s.offsetChecker = newOffsetChecker(s.config.Key != "" || frame.Filtered, s.inGroup, frame.Next)
	if s.inGroup || moved {
		// The buffered messages are obsolete: reassigned, skipped by the reset, or about to be redelivered.
		s.withdrawBefore(s.sessionCount)
	}
	if isClosed(s.invalidated) {
		s.invalidated = make(chan struct{})
	}
	if moved {
		s.nextReceiveOffset = frame.Next
		s.committedOffset = 0
	} else if frame.Next > s.nextReceiveOffset {
		s.nextReceiveOffset = frame.Next // an operator has moved the point forward
	}
	return nil
}

// endSession handles the end of a connection. A member's partitions may go to another member at any moment now, so it must
// not work through its buffer.
func (s *subscription) endSession(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pointMoved = hasErrorCode(err, domain.PointMoved)
	if s.inGroup || s.pointMoved {
		s.withdrawBefore(s.sessionCount + 1)
	}
}

// withdrawBefore gives up the messages of earlier connections: none is started, retried or committed any more. The caller
// holds mu.
func (s *subscription) withdrawBefore(session int) {
	s.firstSessionAfterReset = session
	if !isClosed(s.invalidated) {
		close(s.invalidated)
	}
	clear(s.handledBelow)
	clear(s.pendingHandovers)
	s.dropWaitingEntries(func(*bufferEntry) bool { return true })
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// dropWaitingEntries removes the waiting messages that match. The caller holds mu.
func (s *subscription) dropWaitingEntries(match func(*bufferEntry) bool) {
	drop := func(e *bufferEntry) { *e = bufferEntry{progressOnly: true, handled: true} }
	if s.dispatchQueue != nil {
		for _, number := range s.dispatchQueue.drop(func(number int) bool { return match(&s.entries[number-s.firstEntrySeq]) }) {
			drop(&s.entries[number-s.firstEntrySeq])
		}
	} else {
		waiting := s.entries[s.nextDispatchSeq-s.firstEntrySeq:]
		for i := range waiting {
			if !waiting[i].progressOnly && match(&waiting[i]) {
				drop(&waiting[i])
			}
		}
	}
	s.trimHandledEntries()
}

// enqueueMessages adds received messages, and the offset after them.
func (s *subscription) enqueueMessages(messages []api.StreamMessage, next domain.Offset) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	for i := range messages {
		m := &messages[i]
		if err := s.offsetChecker.check(m); err != nil {
			return &permanentError{err}
		}
		if s.config.ReportFailures {
			s.hadPartitions[m.Lease.Partition] = true
		}
		if !s.inGroup && m.Offset < s.nextReceiveOffset {
			continue // already buffered or handled
		}
		s.addEntry(bufferEntry{message: m, key: m.RoutingKey, logID: s.logID, epoch: s.epoch, pointGeneration: s.pointGeneration, readerID: s.readerID, nextOffset: m.Offset + 1, session: s.sessionCount})
		s.nextReceiveOffset = max(s.nextReceiveOffset, m.Offset+1)
		if s.inGroup && s.partitionCount == 1 {
			s.finished.receive(new(s.entries[len(s.entries)-1].toMessage()))
		}
	}
	if err := s.offsetChecker.checkNextOffset(next); err != nil {
		return &permanentError{err}
	}
	switch {
	case !s.inGroup && next > s.nextReceiveOffset:
		s.addEntry(bufferEntry{nextOffset: next, session: s.sessionCount, progressOnly: true, handled: true})
		s.nextReceiveOffset = next
	case s.inGroup && s.config.Key != "" && time.Since(s.progressMarkedAt) > progressMarkInterval:
		// The client must commit past the messages that its key pattern filters out.
		s.addEntry(bufferEntry{nextOffset: next, session: s.sessionCount, progressOnly: true, handled: true, leases: s.leases})
		s.progressMarkedAt = time.Now()
	}
	s.trimHandledEntries()
	if s.dispatchQueue == nil {
		s.entryAdded.Signal()
	}
	return nil
}

func (s *subscription) addEntry(e bufferEntry) {
	s.entries = append(s.entries, e)
	if s.dispatchQueue != nil && !e.progressOnly {
		s.dispatchQueue.push(e.key, true, s.firstEntrySeq+len(s.entries)-1)
	}
}

// trimHandledEntries removes handled entries from the front. The caller holds mu.
func (s *subscription) trimHandledEntries() {
	n := 0
	for n < len(s.entries) && s.entries[n].handled {
		e := &s.entries[n]
		switch {
		case e.session < s.firstSessionAfterReset:
		case !e.progressOnly:
			s.handledBelow[e.message.Lease] = e.nextOffset
			s.handledCount++
		case s.inGroup:
			for _, by := range e.leases {
				s.handledBelow[by] = e.nextOffset
			}
		default:
			s.handledBelow[domain.Lease{}] = e.nextOffset
		}
		*e = bufferEntry{} // frees the message's memory
		n++
	}
	s.entries = s.entries[n:]
	s.firstEntrySeq += n
	s.nextDispatchSeq = max(s.nextDispatchSeq, s.firstEntrySeq)
	if n > 0 && (s.commitsEnabled() || s.acksAtOnce || s.isAckDue()) {
		notifyNonBlocking(s.wakeWriter)
	}
}

func (s *subscription) commitsEnabled() bool { return s.config.Point != "" && !s.config.NoCommit }

// isAckDue reports whether an ack is due, to keep the server's flow-control window open. The caller holds mu.
func (s *subscription) isAckDue() bool {
	return s.handledCount-s.handledAtLastAck >= max(1, s.config.Window/4)
}

// notifyNonBlocking does a non-blocking send on a wake-up channel.
func notifyNonBlocking(tokens chan struct{}) {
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
				number, batch, withdrawn := s.takeBatch()
				if len(batch) == 0 {
					return
				}
				n := s.countFinished(batch)
				if n > 0 {
					s.recordResult(ctx, number, batch[:n], nil)
				}
				if n < len(batch) {
					s.runHandler(ctx, newRunningBatch(s, number+n, batch[n:], withdrawn), stop)
				}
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
func (s *subscription) takeBatch() (number int, batch []Message, withdrawn <-chan struct{}) {
	if s.dispatchQueue != nil {
		numbers := s.dispatchQueue.takeBatch(1)
		if len(numbers) == 0 {
			return 0, nil, nil
		}
		number := numbers[0]
		s.mu.Lock()
		defer s.mu.Unlock()
		return number, []Message{s.entries[number-s.firstEntrySeq].toMessage()}, s.invalidated
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		for s.nextDispatchSeq-s.firstEntrySeq < len(s.entries) && s.entries[s.nextDispatchSeq-s.firstEntrySeq].progressOnly {
			s.nextDispatchSeq++
		}
		if s.closed || s.isStopping() {
			return 0, nil, nil
		}
		if s.nextDispatchSeq-s.firstEntrySeq < len(s.entries) && !s.isPaused() {
			break
		}
		s.entryAdded.Wait()
	}
	number = s.nextDispatchSeq
	batch = make([]Message, 0, min(s.config.MaxBatch, len(s.entries)-(s.nextDispatchSeq-s.firstEntrySeq)))
	for s.nextDispatchSeq-s.firstEntrySeq < len(s.entries) && len(batch) < s.config.MaxBatch {
		e := &s.entries[s.nextDispatchSeq-s.firstEntrySeq]
		if e.progressOnly {
			break
		}
		batch = append(batch, e.toMessage())
		s.nextDispatchSeq++
	}
	return number, batch, s.invalidated
}

// countFinished returns how many messages at the start of a batch were handled under an earlier lease.
func (s *subscription) countFinished(batch []Message) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n < len(batch) && s.finished.has(&batch[n]) {
		n++
	}
	return n
}

// runHandler runs the handler for a batch of successive entries. It calls stop after an error.
func (s *subscription) runHandler(ctx context.Context, running *runningBatch, stop context.CancelCauseFunc) {
	ctx = handled.WithStreamBatch(ctx, running)
	batch := slices.Clone(running.messages) // the handler may change it
	err := errGoexit
	defer func() {
		if err == nil {
			running.rememberFinished()
		}
		s.recordResult(ctx, running.firstSeq, batch, err)
		if err != nil {
			stop(err)
		}
	}()
	err = s.callHandler(handled.With(ctx, batch, s.identify), s.handle, batch)
}

const snoozeWarning = "snoozes and releases are only for queues: in a stream, they count as failures. " +
	"Wait in the handler, or give the point a longer backoff and more attempts"

// callHandler converts a handler's panic to an error, and logs what the text of its error does not tell.
func (s *subscription) callHandler(ctx context.Context, handle batchHandler, batch []Message) error {
	err := recoverPanic(func() error { return handle(ctx, batch) })
	if failure, ok := err.(*handled.PanicError); ok { //nolint:errorlint // a wrapped one was logged by the call that recovered it
		s.log.Error("handler panicked", "offset", batch[0].Offset, "message", batch[0].MessageID, "panic", failure.Value, "stack", failure.Stack)
	}
	if verdictOf(err).kind == verdictRelease && !s.snoozeLogged.Swap(true) {
		s.log.Warn(snoozeWarning)
	}
	return err
}

// recordResult notes the result of a handler.
func (s *subscription) recordResult(ctx context.Context, number int, batch []Message, err error) {
	succeeded := err == nil || isCleanStop(err)
	s.mu.Lock()
	var key string
	if s.dispatchQueue != nil && number >= s.firstEntrySeq {
		key = s.entries[number-s.firstEntrySeq].key
	}
	if succeeded {
		s.markHandled(number, len(batch))
	} else if s.handlerErr == nil && !errors.Is(err, errEndedWhileWaiting) && (ctx.Err() == nil || !errors.Is(err, context.Canceled)) {
		offset := batch[0].Offset
		if one, ok := errors.AsType[offsetError](err); ok {
			offset = one.offset
			err = one.error
		}
		s.handlerErr = fmt.Errorf("handle offset %d: %w", offset, err)
	}
	if err != nil {
		s.stopDispatch()
	}
	s.mu.Unlock()
	if s.dispatchQueue != nil && succeeded {
		s.dispatchQueue.finishKey(key)
	}
}

// markHandled marks successive entries as handled. A pause may have removed the first of them already. The caller holds mu.
func (s *subscription) markHandled(firstSeq, count int) {
	for seq := max(firstSeq, s.firstEntrySeq); seq < firstSeq+count; seq++ {
		s.entries[seq-s.firstEntrySeq].handled = true
	}
	s.trimHandledEntries()
	if len(s.pendingHandovers) > 0 {
		notifyNonBlocking(s.wakeWriter)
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
	s.entryAdded.Broadcast()
	if s.dispatchQueue != nil {
		s.dispatchQueue.close()
	}
}

func (s *subscription) handlerError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handlerErr
}
