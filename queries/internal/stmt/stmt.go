// Package stmt runs the SQL statements of queries: their planner settings, arguments, rows and errors.
package stmt

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// Querier is a pool, a connection or a transaction.
type Querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// Collect runs a query and returns its rows.
func Collect[T any](ctx context.Context, tx Querier, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	rows, err := tx.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, scan)
}

// Wrap converts an error of PostgreSQL to that of the domain, and says what has failed. It returns nil for nil.
func Wrap(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf(format+": %w", append(args, eventstore.FromPg(err))...)
}

// LockTimeoutSQL limits how long the transaction waits for a lock.
const LockTimeoutSQL = `-- queries.lockTimeout
select set_config('lock_timeout', $1, true)`

// PlannerSettingsSQL sets the planner options for the transaction. It forces index scans, because queue tables swing between
// empty and full, so plans must not depend on their size. It also disables JIT, and parallel workers so that a query
// uses only one CPU.
const PlannerSettingsSQL = `-- queries.plannerSettings
select set_config('enable_seqscan', 'off', true),
       set_config('enable_bitmapscan', 'off', true),
       set_config('max_parallel_workers_per_gather', '0', true),
       set_config('jit', 'off', true)`

// This forces a generic plan, which suits all messages. Planning takes milliseconds, far longer than running the
// statement, so a session does it only once.
const genericPlanSQL = `-- queries.genericPlan
select set_config('plan_cache_mode', 'force_generic_plan', true)`

// CustomPlanSQL forces a custom plan, for statements whose best plan depends heavily on their parameters.
const CustomPlanSQL = `-- queries.customPlan
select set_config('plan_cache_mode', 'force_custom_plan', true)`

// Batcher is a pool or a transaction.
type Batcher interface {
	SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults
}

// WithPlanSettings runs a query with the planner settings of PlannerSettingsSQL, and collects its rows.
func WithPlanSettings[T any](ctx context.Context, db Batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	return queryInBatch(ctx, db, &pgx.Batch{}, scan, sql, args...)
}

// WithGenericPlan runs a query with a cached generic plan, and collects its rows.
func WithGenericPlan[T any](ctx context.Context, db Batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	batch := &pgx.Batch{}
	batch.Queue(genericPlanSQL)
	return queryInBatch(ctx, db, batch, scan, sql, args...)
}

// WithCustomPlan plans a query for its parameters, runs it, and collects its rows.
func WithCustomPlan[T any](ctx context.Context, db Batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	batch := &pgx.Batch{}
	batch.Queue(CustomPlanSQL)
	return queryInBatch(ctx, db, batch, scan, sql, args...)
}

// queryInBatch runs a query in a batch that already contains further planner settings, and collects its rows.
func queryInBatch[T any](
	ctx context.Context, db Batcher, batch *pgx.Batch, scan pgx.RowToFunc[T], sql string, args ...any,
) (list []T, err error) {
	batch.Queue(PlannerSettingsSQL)
	batch.Queue(sql, args...).Query(func(rows pgx.Rows) (err error) {
		list, err = pgx.CollectRows(rows, scan)
		return err
	})
	err = db.SendBatch(ctx, batch).Close()
	return list, err
}
