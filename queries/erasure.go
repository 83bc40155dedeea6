package queries

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/archive"
)

// PlanErasure returns what an erasure would remove from the continuous archive. The plan is empty if there is no such
// archive, or if retention has dropped nothing from the log. If only other brokers can read the archive, the plan is
// empty too, and the "unread" result is the archive's location.
func (q *Queries) PlanErasure(ctx context.Context, selection archive.Selection) (plan *archive.ErasurePlan, unread string, err error) {
	var begin eventstore.Position
	if err := q.pool.QueryRow(ctx, logBeginSQL).Scan(&begin); err != nil {
		return nil, "", wrapPgError(err, "find the beginning of the log")
	}
	state, err := q.Archive(ctx)
	defer func() {
		if err == nil && state != nil {
			plan.OldVersions = q.archive.OldVersions(ctx, state.Location)
		}
	}()
	switch {
	case err != nil:
		return nil, "", err
	case state == nil || begin <= 1:
		return &archive.ErasurePlan{}, "", nil
	case q.archive == nil || state.To == 0: // until the archiver's first run, the archive may belong to another log
		return &archive.ErasurePlan{}, state.Location, nil
	}
	err = q.archive.Read(ctx, func(s *archive.Snapshot) error {
		if s.Last < state.To {
			return archiveTruncatedError(s.Last, state.To)
		}
		return nil
	})
	if selection.To = state.To; err == nil { // later files may be those of another database, whose IDs mean other messages
		plan, err = q.archive.PlanErasure(ctx, selection)
	}
	return plan, "", err
}

func archiveTruncatedError(last, reached eventstore.Position) error {
	return eventstore.NewError(eventstore.Internal, "The archive ends at position %d, but it had reached %d: its files are missing.", last, reached)
}
