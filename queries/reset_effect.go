package queries

import (
	"context"
	"slices"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// ResetEffect says what a reset would mean for the readers of a point. leat_core.reset_effect explains the fields.
type ResetEffect struct {
	Next          domain.Offset // the lowest offset of the point's partitions afterwards
	Again, Missed int64
	Exact         bool
	Upcoming      []domain.Offset
}

const resetEffectSQL = `-- queries.ResetEffect
select e.again, e.missed, e.exact, e.upcoming from leat_core.reset_effect($1, $2, $3, $4) e`

// ResetEffect describes a move of a point's partitions from some offsets to others. Each list has an offset for each partition.
func (q *Queries) ResetEffect(ctx context.Context, stream, point string, before, after []domain.Offset) (ResetEffect, error) {
	e := ResetEffect{Next: slices.Min(after)}
	err := q.pool.QueryRow(ctx, resetEffectSQL, stream, point, before, after).Scan(&e.Again, &e.Missed, &e.Exact, &e.Upcoming)
	return e, stmt.Wrap(err, "plan the reset of point %q of %q", point, stream)
}
