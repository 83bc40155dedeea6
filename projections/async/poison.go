package async

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// applyUntilFailure applies a range of events, and returns the position reached. If the projection cannot handle an event, it
// stops before that event and returns the cause in the "failed" result. A non-nil err is a temporary error, after which
// nothing of the range may be committed.
func (t *targetProjection) applyUntilFailure(ctx context.Context, tx pgx.Tx, all Range) (done domain.Position, failed, err error) {
	if all.After >= all.UpTo {
		return all.UpTo, nil, nil
	}
	// Search for the failing event: all events up to lower are applied, and the failing one is at or before upper.
	lower := all.After
	upper := all.UpTo
	next := all.UpTo
	for {
		part := all
		part.After = lower
		part.UpTo = next
		err := t.applyInSavepoint(ctx, tx, part)
		switch {
		case err == nil && next == all.UpTo:
			return next, nil, nil
		case err == nil:
			lower = next
		case isTemporary(ctx, tx, err):
			return 0, nil, err
		case next == lower+1:
			return lower, err, nil
		default:
			upper = next
		}
		if lower == upper { // the range that failed as a whole has succeeded piece by piece
			upper = all.UpTo
			next = upper
			continue
		}
		next = lower + max(1, (upper-lower)/2)
	}
}

// applyInSavepoint applies a range in a savepoint. After an error, the savepoint is rolled back, and
// the transaction can continue.
func (t *targetProjection) applyInSavepoint(ctx context.Context, tx pgx.Tx, part Range) error {
	savepoint, err := tx.Begin(ctx)
	if err != nil {
		return err
	}
	if err := t.applyCatchingPanic(ctx, savepoint, part); err != nil {
		return errors.Join(err, savepoint.Rollback(ctx))
	}
	return savepoint.Commit(ctx)
}

// applyCatchingPanic calls the projection's Apply and converts a panic into an error. Otherwise Watermill's router would recover
// the panic and nack the batch.
func (t *targetProjection) applyCatchingPanic(ctx context.Context, tx pgx.Tx, part Range) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	return t.Apply(ctx, tx, part)
}

// isTemporary reports whether the cause of an error is the database, or this program, but
// not an event. Then the subscriber tries the batch again.
func isTemporary(ctx context.Context, tx pgx.Tx, err error) bool {
	if ctx.Err() != nil || tx.Conn().IsClosed() || eventstore.Unreachable(err) {
		return true
	}
	refused, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}
	switch class := refused.Code[:min(2, len(refused.Code))]; class {
	case "25", "40", "53", "55", "57", "58": // SQLSTATE classes: transaction state, rollback, resources, locks, operator intervention, system
		return true
	case "42": // the schema is older or newer than this code
		return true
	default:
		return strings.HasPrefix(class, "08")
	}
}
