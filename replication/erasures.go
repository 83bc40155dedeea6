package replication

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
)

// maxBuffered is how many of its latest messages a reader with an unbounded buffer is taken to have there, at most.
const maxBuffered = 100_000

// hasUnboundedBuffer reports whether the subscriber reads with a point, and no window limits the messages that it has not handled.
func (s *Subscription) hasUnboundedBuffer() bool {
	return s.membership != nil && (!s.hasWindow() || s.request.AcksWrites)
}

// forgetCommitted takes the messages before the point's cursors to have left an unbounded buffer. Such a reader may commit over
// HTTP, which only the cursors show.
func (s *Subscription) forgetCommitted() {
	if !s.hasUnboundedBuffer() {
		return
	}
	s.membership.eachCursor(func(partition int, next domain.Offset) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if sh := s.partitions[partition]; sh != nil {
			sh.buffered.ack(next - 1)
		}
	})
}

// forgetOldest removes the oldest buffered messages of some partitions, until they have at most limit together.
func forgetOldest(partitions map[int]*assignedPartition, limit int) {
	for {
		var oldest *unackedOffsets
		count := 0
		for _, sh := range partitions {
			count += sh.buffered.count
			if sh.buffered.count > 0 && (oldest == nil || sh.buffered.runs[0].first < oldest.runs[0].first) {
				oldest = &sh.buffered
			}
		}
		if count <= limit {
			return
		}
		run := oldest.runs[0]
		oldest.ack(min(run.last, run.first+domain.Offset(count-limit-1)))
	}
}

// acceptErased notes that the subscriber replaces its buffered messages with those in StreamBatch.Erased.
func (s *Subscription) acceptErased() { s.acceptsErased.Store(true) }

// followErasures forgets what the subscription has read ahead if anything was erased since the last call. It returns the erased
// messages that the reader of a point may still have in its buffer. With mustBeCurrent, it does not wait for the hub's next poll
// to learn of an erasure.
func (s *Subscription) followErasures(ctx context.Context, mustBeCurrent bool) (erased []*domain.StreamMessage, err error) {
	if !mustBeCurrent && s.hub.erasureCount.Load() == s.erasureCount {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if mustBeCurrent {
		if err := s.hub.evictStaleMessages(ctx); err != nil {
			return nil, eventstore.FromPg(err)
		}
	}
	count := s.hub.erasureCount.Load()
	if count != s.erasureCount {
		s.page = nil
		if erased, err = s.readErased(ctx); err != nil {
			return nil, eventstore.FromPg(err)
		}
		s.erasureCount = count
	}
	return erased, nil
}

const erasedOffsetsSQL = `-- replication.erasedOffsets
select e.first_offset, e.end_offset from leat_core.erased_offsets($1, $2, $3, nullif($4, ''), $5) e`

type offsetRange struct{ First, End domain.Offset }

// readErased returns the erased ones among the messages in the buffer of a point's reader. A reader that cannot replace them has to
// drop its whole buffer instead, which may repeat messages. So it is made to only if its point has been paused.
func (s *Subscription) readErased(ctx context.Context) (erased []*domain.StreamMessage, err error) {
	s.forgetCommitted()
	firsts, sizes := s.bufferedRuns()
	if s.membership == nil || len(firsts) == 0 {
		return nil, nil
	}
	accepts, onlyIfPaused := s.acceptsErased.Load(), ""
	if !accepts {
		onlyIfPaused = s.membership.point
	}
	select { // an erasure wakes all readers at once, and they must leave connections for acks and commits
	case <-ctx.Done():
		return nil, ctx.Err()
	case s.hub.pageReadSemaphore <- struct{}{}:
	}
	defer func() { <-s.hub.pageReadSemaphore }()
	pool := s.hub.config.Pool
	ranges, err := queryStructs[offsetRange](ctx, pool, erasedOffsetsSQL, s.stream.channel, firsts, sizes, onlyIfPaused, s.membership.memberNumber)
	if err != nil {
		return nil, err
	}
	if len(ranges) > 0 && !accepts {
		return nil, domain.NewError(domain.PointMoved, "Messages that this reader of point %s has received were erased: discard them, and connect again.", s.membership.point)
	}
	for _, r := range ranges {
		for cursor := (streamlog.Cursor{Channel: s.stream.channel, Next: r.First}); cursor.Next < r.End; {
			page, err := readPage(ctx, pool, &cursor, r.End, maxBatchBytes)
			if err != nil {
				return nil, err
			}
			if len(page.Messages) == 0 { // they have left the log just now
				break
			}
			erased = append(erased, page.Messages...)
		}
	}
	return erased, nil
}

// bufferedRuns returns the runs of offsets that the subscriber has received, and may not have handled.
func (s *Subscription) bufferedRuns() (firsts []int64, sizes []int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sh := range s.partitions {
		runs := sh.unacked.runs
		if s.hasUnboundedBuffer() {
			runs = sh.buffered.runs
		}
		for _, run := range runs {
			firsts = append(firsts, int64(run.first))
			sizes = append(sizes, int32(run.last-run.first+1))
		}
	}
	return firsts, sizes
}

// wakeMembers makes the subscriptions of all members take their next step, even if their window is full.
func (p *Points) wakeMembers() {
	members, _ := p.activeAndLeavingMembers()
	for _, m := range members {
		signal(m.changes)
	}
}
