package queries

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/archive"
)

// PlanErasure returns what an erasure would take from the continuous archive. The plan is empty if there is no such archive, or if
// the log has dropped nothing.
func (q *Queries) PlanErasure(ctx context.Context, selection archive.Selection) (*archive.ErasurePlan, error) {
	var reached, begin eventstore.Position
	if q.archive != nil {
		if err := q.pool.QueryRow(ctx, archivedToSQL).Scan(&reached); err != nil {
			return nil, wrap(err, "read the state of the archive")
		}
		if err := q.pool.QueryRow(ctx, logBeginSQL).Scan(&begin); err != nil {
			return nil, wrap(err, "find the beginning of the log")
		}
	}
	if reached == 0 || begin <= 1 {
		return &archive.ErasurePlan{}, nil
	}
	return q.archive.PlanErasure(ctx, selection)
}
