package stmt

import (
	"errors"

	"leat/eventstore"
)

// NotExecuted marks the error of a step before a command's first write, such as a lookup: the command has had no effect.
func NotExecuted(err error) error { return withOutcome(err, false) }

// MaybeExecuted marks an error as having an uncertain outcome. Use it for a failure that follows a write that was, or
// may have been, committed.
func MaybeExecuted(err error) error { return withOutcome(err, true) }

// Uncertain reports whether a failed statement may have been committed.
func Uncertain(err error) bool {
	e, ok := errors.AsType[*eventstore.Error](err)
	return ok && e.Uncertain
}

func withOutcome(err error, uncertain bool) error {
	e, ok := errors.AsType[*eventstore.Error](eventstore.FromPg(err))
	if !ok {
		return err
	}
	marked := *e // copy the error, because all callers of a batch share it
	marked.Uncertain = uncertain
	return &marked
}
