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

// ScanWithGenericPlan is like EachWithGenericPlan, but scans all rows into the same targets, and so allocates nothing for a row.
func ScanWithGenericPlan(ctx context.Context, db Batcher, targets []any, visit func() error, sql string, args ...any) error {
	return scanEach(ctx, db, genericPlanSQL, targets, visit, sql, args...)
}

// ScanWithCustomPlan is like ScanWithGenericPlan, but plans the query for its parameters.
func ScanWithCustomPlan(ctx context.Context, db Batcher, targets []any, visit func() error, sql string, args ...any) error {
	return scanEach(ctx, db, CustomPlanSQL, targets, visit, sql, args...)
}

func scanEach(ctx context.Context, db Batcher, planSQL string, targets []any, visit func() error, sql string, args ...any) error {
	scan := func(row pgx.CollectableRow) (struct{}, error) { return struct{}{}, row.Scan(targets...) }
	return each(ctx, db, planSQL, scan, func(*struct{}) error { return visit() }, sql, args...)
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
