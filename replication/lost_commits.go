package replication

import (
	"errors"
	"time"

	"leat/eventstore/domain"
)

// invisibleRange is a range of messages that a ring has, but that a poll has not found in the log table. That is normal if
// they were committed during the poll. It persists if the database has lost committed messages: after the promotion of a
// standby, or a crash with fsync off.
type invisibleRange struct {
	end   domain.Offset // the stream's end offset as seen in the WAL, which the log table should reach
	since time.Time
}

// invisibleTooLong reports whether a message seen in the WAL has been missing from the log table for longer than the timeout.
// Newer messages do not count, because each poll of a busy stream misses a few.
func (r *ring) invisibleTooLong(end domain.Offset, now time.Time, timeout time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.err != nil || end >= r.end:
		r.notYetVisible = invisibleRange{}
		return false
	case end >= r.notYetVisible.end: // the first poll, or the table has caught up
		r.notYetVisible = invisibleRange{r.end, now}
		return false
	default:
		return now.Sub(r.notYetVisible.since) >= timeout
	}
}

// failAfterLostCommits fails and discards a ring buffer whose newest messages the log table has lost. New subscriptions
// read the table.
func (h *Hub) failAfterLostCommits(r *ring, s streamState) {
	h.config.Logger.Error("a stream has lost committed messages: its subscriptions end",
		"stream", s.name, "told", r.bounds().end, "end", s.end)
	h.removeRing(r)
	r.fail(lostCommitsError(s.name, domain.StreamPosition{Epoch: s.epoch, Offset: s.end}))
}

// removeRing removes a ring from the hub, so that the next subscription makes a new ring.
func (h *Hub) removeRing(r *ring) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.rings[r.channel] == r {
		delete(h.rings, r.channel)
	}
}

func lostCommitsError(name string, end domain.StreamPosition) *domain.Error {
	e := domain.NewError(domain.OffsetAhead,
		"The database has lost committed messages of the stream %q, from offset %d on: a standby without them was promoted, "+
			"or the database crashed without fsync. Continue from there, and check what happened to the lost messages.", name, end.Offset)
	e.Resume = &end
	return e
}

// translateRingError adapts the error that ended a ring buffer to this subscription. If the subscription had not yet reached the
// messages that the database lost, it is told to resume at its own position.
func (s *Subscription) translateRingError(err error) error {
	next := s.nextOffset()
	e, ok := errors.AsType[*domain.Error](err)
	if ok && errors.Is(err, errDatabaseRestored) && e.Resume != nil && next <= e.Resume.Offset {
		return resubscribeError(s.stream.name)
	}
	if !ok || e.Code != domain.OffsetAhead || e.Resume == nil || e.Resume.Offset <= next {
		return err
	}
	mine := *e
	mine.Resume = new(s.positionAt(next))
	return &mine
}
