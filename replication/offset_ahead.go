package replication

import (
	"context"
	"time"

	"leat/eventstore"
	"leat/eventstore/supervise"
)

// ahead refuses an offset after the known end of the stream.
func (s *Subscription) ahead(offset eventstore.Offset) error {
	if end := max(s.position(), s.ring.span().end); offset >= end {
		return offsetAhead(s.stream.name, offset, s.at(end))
	}
	return nil
}

// awaitVerified waits until the hub has verified that the log still has the delivered messages. After a restore or a promotion,
// a commit could otherwise skip different messages that now have these offsets.
func (s *Subscription) awaitVerified(ctx context.Context) error {
	backoff := supervise.Backoff{Min: unseenBackoff.Min, Max: retryBackoff.Max}
	for pause := backoff.Min; ; pause = backoff.Next(pause) {
		if err := s.ring.over(); setBack(err) {
			return s.endedBy(err)
		}
		generation, _ := s.hub.now()
		if s.ring.isSynced(generation) {
			return nil
		}
		if err := s.hub.sync(ctx, s.ring, s.stream.name); err != nil && !transient(err) && !setBack(err) {
			return eventstore.FromPg(err)
		} else if err == nil && s.ring.isSynced(generation) {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-s.closed:
			return ErrClosed
		case <-time.After(pause):
		}
	}
}

func offsetAhead(name string, n eventstore.Offset, end eventstore.StreamPosition) *eventstore.Error {
	e := eventstore.NewError(eventstore.OffsetAhead, "Stream %s ends before offset %d; %d is ahead.", name, end.Offset, n)
	e.Resume = &end
	return e
}
