package replication

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// offsetAheadAttempts and offsetAheadRetryDelay control the retries for a caller that names a message that is not yet visible in
// the log table. It may have read the message at a synchronous standby, which can show a commit before the primary does.
const (
	offsetAheadAttempts   = 5
	offsetAheadRetryDelay = 50 * time.Millisecond
)

const findStartSQL = `-- replication.findStart
select f.channel_id,
       f.epoch,
       f.first_offset,
       f.end_offset,
       f.next_offset
from leat_core.find_start($1, $2, $3, $4, nullif($5::bigint, 0)) f`

// findStart finds a stream, and the offset at which a subscription starts.
func (h *Hub) findStart(
	ctx context.Context, stream string, start domain.Start,
) (found streamState, next domain.Offset, err error) {
	args, err := startArgs(start)
	if err != nil {
		return found, 0, err
	}
	found.name = stream
	err = retryWhileAhead(ctx, func() error {
		rows, err := h.config.Pool.Query(ctx, findStartSQL, append([]any{stream}, args...)...)
		if err != nil {
			return err
		}
		_, err = pgx.ForEachRow(rows, []any{&found.channel, &found.epoch, &found.first, &found.end, &next}, func() error { return nil })
		return err
	})
	return found, next, err
}

// retryWhileAhead retries briefly while the database returns offset_ahead.
func retryWhileAhead(ctx context.Context, try func() error) (err error) {
	for range offsetAheadAttempts {
		err = eventstore.FromPg(try())
		if !isOffsetAhead(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(offsetAheadRetryDelay):
		}
	}
	return err
}

func isOffsetAhead(err error) bool {
	return errors.Is(err, &domain.Error{Code: domain.OffsetAhead})
}

// checkNotAhead refuses an offset after the known end of the stream.
func (s *Subscription) checkNotAhead(offset domain.Offset) error {
	if end := max(s.nextOffset(), s.ring.bounds().end); offset >= end {
		return offsetAheadError(s.stream.name, offset, s.positionAt(end))
	}
	return nil
}

// awaitRingVerified waits until the hub has verified that the log still has the delivered messages. After a restore or a promotion,
// a commit could otherwise skip different messages that now have these offsets.
func (s *Subscription) awaitRingVerified(ctx context.Context) error {
	backoff := supervise.Backoff{Min: visibilityBackoff.Min, Max: retryBackoff.Max}
	for pause := backoff.Min; ; pause = backoff.Next(pause) {
		if err := s.ring.endError(); endedByDataLoss(err) {
			return s.translateRingError(err)
		}
		generation, _ := s.hub.tailState()
		if s.ring.isSynced(generation) {
			return nil
		}
		if err := s.hub.syncRing(ctx, s.ring, s.stream.name); err != nil && !isRetryableReadError(err) && !endedByDataLoss(err) {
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

func offsetAheadError(name string, n domain.Offset, end domain.StreamPosition) *domain.Error {
	e := domain.NewError(domain.OffsetAhead, "Stream %s ends before offset %d; %d is ahead.", name, end.Offset, n)
	e.Resume = &end
	return e
}
