package replication

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
)

// skipReportDelay is how soon a subscriber is told that non-matching messages were skipped, so that it can commit past
// them. Otherwise its replication point would fall behind until retention overtook it.
const skipReportDelay = time.Second

// Next waits for messages, and returns as many as the flow-control window allows. After idle (0 means never), it
// returns an empty batch, so that the caller can send a heartbeat. It returns one sooner after skipping messages that
// did not match, and when its point is paused or resumed. A *domain.Error ends the subscription and gives the
// reason. While the database is unavailable, Next waits.
func (s *Subscription) Next(ctx context.Context, idle time.Duration) (domain.StreamBatch, error) {
	var (
		deadline <-chan time.Time
		timer    *time.Timer
		skipped  bool
	)
	if idle > 0 {
		timer = time.NewTimer(idle)
		defer timer.Stop()
		deadline = timer.C
	}
	for {
		batch, w, err := s.tryNextBatch(ctx)
		if err != nil {
			err = s.passTrimmed(ctx, err)
			if err == nil {
				continue
			}
		}
		if err != nil || w.hasResult {
			s.hub.deliveredCount.Add(int64(len(batch.Messages)))
			s.ring.deliveredCount.Add(int64(len(batch.Messages)))
			return batch, err
		}
		if w.allFilteredOut && !skipped && idle > skipReportDelay {
			skipped = true
			timer.Reset(skipReportDelay)
		}
		select {
		case <-ctx.Done():
			return domain.StreamBatch{}, ctx.Err()
		case <-s.closed:
			return domain.StreamBatch{}, ErrClosed
		case <-deadline:
			return s.newBatch(nil, nil), nil
		case <-w.wake:
		case <-w.retry:
		case <-s.ring.ended:
		case <-s.windowFreed:
		case <-s.pageArrived:
		case <-s.membershipChanges():
			s.membershipChanged = true
		}
	}
}

// waitCondition says what Next waits for after a step.
type waitCondition struct {
	hasResult      bool             // Next has a result and does not wait
	allFilteredOut bool             // there were messages, but none matched
	wake           <-chan struct{}  // an additional channel to wait on
	retry          <-chan time.Time // ends a backoff
}

// closedChan is a closed channel: the next step follows immediately.
var closedChan = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// tryNextBatch makes one attempt to produce the next batch. If none is available, it returns what Next should wait for.
func (s *Subscription) tryNextBatch(ctx context.Context) (batch domain.StreamBatch, w waitCondition, err error) {
	if s.err != nil {
		return batch, w, s.err
	}
	if s.isClosed() {
		return batch, w, ErrClosed
	}
	s.dropReclaimedPages()
	if reassigned, err := s.assignmentChanged(); err != nil || reassigned {
		s.err = err
		batch = s.newBatch(nil, nil)
		batch.Assigned = reassigned
		batch.Held = s.leases()
		return batch, waitCondition{hasResult: reassigned}, err
	}
	if batch, w.hasResult, err = s.nextOfTry(ctx); err != nil || w.hasResult {
		return batch, w, err
	}
	if batch, w.hasResult, err = s.nextNotice(ctx); err != nil || w.hasResult {
		return batch, w, err
	}
	s.mu.Lock()
	room := s.freeWindowSlots()
	bytes := s.freeWindowBytes()
	s.mu.Unlock()
	if bytes <= 0 && !s.reportedFullWindow {
		batch = s.newBatch(nil, nil)
		s.reportedFullWindow = true
		batch.WindowFull = true
		return batch, waitCondition{hasResult: true}, nil
	}
	if room == 0 || s.reportedPauseReason != "" || s.isSuspended() {
		s.err = s.translateRingError(s.ring.endError())
		return batch, w, s.err
	}
	messages, w, err := s.takeMessages(ctx, room)
	if err != nil {
		s.err = s.translateRingError(err)
		return batch, w, s.err
	}
	if len(messages) == 0 {
		return batch, w, nil
	}
	s.forgetCommitted()
	matching, leases := s.advanceAndFilter(messages)
	if len(matching) == 0 {
		s.membership.signalProgress()
		return batch, waitCondition{allFilteredOut: s.request.Pattern != "" || s.subscribedReply.Filtered && !s.inConsumerGroup(), wake: closedChan}, nil
	}
	return s.newBatch(matching, leases), waitCondition{hasResult: true}, nil
}

// nextNotice returns a batch that reports erased messages, or else a pause or its end. So a reader learns of all erasures during
// a pause before it goes on.
func (s *Subscription) nextNotice(ctx context.Context) (batch domain.StreamBatch, ok bool, err error) {
	var reason string
	if s.membership != nil {
		reason = s.membership.currentPauseReason()
	}
	if s.try != nil && reason == s.try.stop {
		reason = ""
	}
	erased, err := s.followErasures(ctx, reason == "" && s.reportedPauseReason != "")
	if err != nil || len(erased) == 0 && reason == s.reportedPauseReason {
		return batch, false, err
	}
	if len(erased) == 0 {
		s.reportedPauseReason = reason
	}
	batch = s.newBatch(nil, nil)
	batch.Erased = erased
	return batch, true, nil
}

func (s *Subscription) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}

// assignmentChanged reports whether the partitions of a group's member have changed.
func (s *Subscription) assignmentChanged() (bool, error) {
	if !s.membershipChanged {
		select {
		case <-s.membershipChanges():
		default:
			return false, nil
		}
	}
	s.membershipChanged = false
	changed, err := s.syncPartitions()
	return changed && s.inConsumerGroup(), err
}

func (s *Subscription) hasWindow() bool { return s.request.Window > 0 || s.request.WindowBytes > 0 }

// freeWindowSlots returns how many messages the subscription may deliver now. The caller holds mu.
func (s *Subscription) freeWindowSlots() int {
	if s.freeWindowBytes() <= 0 {
		return 0
	}
	if s.request.Window == 0 {
		return maxBatchMessages
	}
	outstanding := 0
	for _, sh := range s.partitions {
		outstanding += sh.unacked.count
	}
	return min(maxBatchMessages, max(0, s.request.Window-outstanding))
}

// freeWindowBytes returns by how many bytes the unacked messages are below the limit. A batch begins if that is positive,
// so the limit may be exceeded by one batch. The caller holds mu.
func (s *Subscription) freeWindowBytes() int {
	free := cmp.Or(s.request.WindowBytes, math.MaxInt)
	for _, sh := range s.partitions {
		free -= sh.unacked.bytes
	}
	return free
}

// takeMessages returns the next messages up to the first one that the point holds back, and removes them from the page.
func (s *Subscription) takeMessages(ctx context.Context, room int) ([]*domain.StreamMessage, waitCondition, error) {
	messages, w, err := s.nextMessages(room)
	if len(messages) > 0 && s.heldKeys != nil {
		var n int
		n, w, err = s.holdBack(ctx, messages)
		messages = messages[:n:n]
	}
	if len(s.page) > 0 {
		s.page = s.page[len(messages):]
	}
	return messages, w, err
}

// nextMessages returns the next messages, if the ring or a page has them.
func (s *Subscription) nextMessages(room int) ([]*domain.StreamMessage, waitCondition, error) {
	s.discardPrefetchedBelow(s.nextOffset()) // otherwise an outdated page would delay the next one
	if err := s.advancePage(); err != nil {
		return nil, waitCondition{}, err
	}
	next := s.nextOffset()
	var (
		messages []*domain.StreamMessage
		at       ringBounds
		err      error
	)
	s.discardPrefetchedBelow(next)
	fromRing := len(s.page) == 0
	if !fromRing {
		n := batchLength(s.page, room, maxBatchBytes)
		messages = s.page[:n:n]
		at = s.ring.bounds()
		err = s.ring.endError()
	} else {
		messages, at, err = s.ring.read(next, room)
	}
	switch {
	case err != nil:
		return nil, waitCondition{}, err
	case next < at.streamFirstOffset:
		return nil, waitCondition{}, offsetGoneError(s.stream.name, next, s.positionAt(at.streamFirstOffset))
	case at.streamClosed && next >= at.closedAtOffset && s.membership == nil: // a reader with a replication point stays open for its final commit
		return nil, waitCondition{}, streamClosedError(s.stream.name, s.positionAt(next))
	}
	if len(messages) == 0 && next < at.base {
		s.ensurePageRead(at.base)
		return nil, waitCondition{}, nil
	}
	if fromRing && len(messages) > 0 {
		if messages = s.fitIntoBudget(messages); len(messages) == 0 {
			s.ensurePageRead(next + 1)
			return nil, waitCondition{}, nil
		}
	}
	return messages, waitCondition{wake: at.wake}, nil
}

// discardPrefetchedBelow discards prefetched messages below the given offset, to which a commit or a partition reassignment may have
// moved the subscription.
func (s *Subscription) discardPrefetchedBelow(next domain.Offset) {
	for len(s.page) > 0 && s.page[0].Offset < next {
		s.page = s.page[1:]
	}
	if len(s.page) > 0 && s.page[0].Offset > next {
		s.page = nil
	}
	if len(s.page) == 0 && s.pageCursor.Next != next && !s.pageReadRunning {
		s.pageCursor = streamlog.Cursor{Channel: s.stream.channel, Next: next}
	}
}

// batchLength returns how many of the messages fit into a batch.
func batchLength(messages []*domain.StreamMessage, room, maxBytes int) int {
	bytes := 0
	for i, m := range messages {
		if bytes += len(m.Payload) + len(m.Headers); i == room || (i > 0 && bytes > maxBytes) {
			return i
		}
	}
	return len(messages)
}

func (s *Subscription) nextOffset() domain.Offset {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.next
}

func (s *Subscription) positionAt(n domain.Offset) domain.StreamPosition {
	return domain.StreamPosition{Epoch: s.stream.epoch, Offset: n}
}

// advanceAndFilter advances the subscription past the messages, and returns those that the subscriber gets. For a group member,
// it also returns the lease of each message.
func (s *Subscription) advanceAndFilter(messages []*domain.StreamMessage) ([]*domain.StreamMessage, []domain.Lease) {
	last := messages[len(messages)-1]
	if s.pageCursor.Next <= last.Offset { // the messages came from the ring buffer, so the table cursor must catch up
		s.pageCursor = streamlog.Cursor{Channel: s.stream.channel, Next: last.Offset + 1}
		s.pageCursor.After(last)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next = max(s.next, last.Offset+1) // a commit may already have advanced s.next past these messages
	var leases []domain.Lease
	messages = slices.DeleteFunc(messages, func(m *domain.StreamMessage) bool {
		partition, sh := s.partitionFor(m)
		if sh == nil {
			return true
		}
		sh.readUpTo = m.Offset + 1
		if !s.matchesPattern(m) {
			return true // filtered out by the key pattern; a later commit covers it
		}
		s.noteSent(partition, m)
		if s.inConsumerGroup() {
			leases = append(leases, domain.Lease{Partition: partition, Generation: sh.leaseID})
		}
		return false
	})
	forgetOldest(s.partitions, maxBuffered)
	return messages, leases
}

// noteSent records that the subscriber gets a message of one of its partitions. The caller holds mu.
func (s *Subscription) noteSent(partition int, m *domain.StreamMessage) {
	s.hadPartitions[partition] = true
	sh := s.partitions[partition]
	sh.sentUpTo = m.Offset + 1
	if s.hasWindow() {
		sh.unacked.add(m.Offset)
	}
	if s.hasUnboundedBuffer() {
		sh.buffered.add(m.Offset)
	}
	if s.request.WindowBytes > 0 {
		sh.unacked.addSize(m.Offset, len(m.Payload)+len(m.Headers))
	}
}

// partitionFor returns the partition of a message. The second result is nil if the message is another member's, was passed
// already, or does not match the point's filter. The caller holds mu.
func (s *Subscription) partitionFor(m *domain.StreamMessage) (int, *assignedPartition) {
	partition := 0
	if s.inConsumerGroup() {
		partition = partitionOf(m.RoutingKey, s.membership.partitionCount)
	}
	sh := s.partitions[partition]
	if sh == nil || m.Offset < sh.resumeOffset || s.membership != nil && s.membership.filter != nil && !s.membership.filter(m) {
		return partition, nil
	}
	return partition, sh
}

func (s *Subscription) matchesPattern(m *domain.StreamMessage) bool {
	return s.request.Pattern == "" || s.pattern.Match(m.RoutingKey)
}

// newBatch makes the result of Next.
func (s *Subscription) newBatch(messages []*domain.StreamMessage, leases []domain.Lease) domain.StreamBatch {
	next := s.nextOffset()
	return domain.StreamBatch{Messages: messages, Leases: leases, Next: s.positionAt(next), End: max(next, s.ring.bounds().end), Paused: s.reportedPauseReason}
}
