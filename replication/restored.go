package replication

import (
	"context"
	"errors"
	"math"
	"time"

	"leat/eventstore/domain"
)

// errDatabaseRestored is the cause of errors that end subscriptions after a restore of the database.
var errDatabaseRestored = errors.New("the database was restored")

// failAfterRestore fails a ring buffer after a database restore has removed its stream or started a new epoch. Its
// subscriptions get the same error as a reader that resumes at an offset that the restore has undone.
func (h *Hub) failAfterRestore(ctx context.Context, r *ring) error {
	_, _, err := h.findStart(ctx, r.streamName, domain.Start{Kind: domain.StartOffset, Offset: math.MaxInt64, Epoch: r.epoch})
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || e.Code.Temporary() {
		return err
	}
	e.Cause = errDatabaseRestored
	h.removeRing(r)
	r.fail(e)
	return nil
}

// epochIsStale reports whether a database restore has changed the stream's epoch since the ring buffer was created.
func (r *ring) epochIsStale(s streamState) bool { return !s.deleted && s.epoch != r.epoch }

// resubscribeError is the retryable error of a subscription that has lost nothing in a restore. A new subscription
// tells the client the new epoch.
func resubscribeError(stream string) *domain.Error {
	e := domain.NewError(domain.DatabaseUnavailable,
		"The database of stream %q was restored or has failed over. Subscribe again with the last epoch and offset.", stream)
	e.RetryAfter = time.Second
	return e
}

// endedByDataLoss reports whether a ring has ended because the database may have lost its messages.
func endedByDataLoss(err error) bool {
	return isOffsetAhead(err) || errors.Is(err, errDatabaseRestored)
}
