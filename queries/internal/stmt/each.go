package stmt

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
)

// EachWithGenericPlan is like WithGenericPlan, but visits the rows instead of keeping them. It holds a connection meanwhile,
// so visit must not wait for anything.
func EachWithGenericPlan[T any](ctx context.Context, db Batcher, scan pgx.RowToFunc[T], visit func(*T) error, sql string, args ...any) error {
	return each(ctx, db, genericPlanSQL, scan, visit, sql, args...)
}

// EachWithCustomPlan is like EachWithGenericPlan, but plans the query for its parameters.
func EachWithCustomPlan[T any](ctx context.Context, db Batcher, scan pgx.RowToFunc[T], visit func(*T) error, sql string, args ...any) error {
	return each(ctx, db, CustomPlanSQL, scan, visit, sql, args...)
}

func each[T any](ctx context.Context, db Batcher, planSQL string, scan pgx.RowToFunc[T], visit func(*T) error, sql string, args ...any) error {
	var stopped error // hidden from pgx, which discards the prepared statements of a batch that fails
	batch := &pgx.Batch{}
	batch.Queue(planSQL)
	batch.Queue(PlannerSettingsSQL)
	batch.Queue(sql, args...).Query(func(rows pgx.Rows) error {
		for stopped == nil && rows.Next() {
			row, err := scan(rows)
			if err != nil {
				return err
			}
			stopped = visit(&row)
		}
		return rows.Err()
	})
	err := db.SendBatch(ctx, batch).Close()
	return cmp.Or(err, stopped)
}
