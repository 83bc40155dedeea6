package queries

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// querier is a pool, a connection or a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

func collect[T any](ctx context.Context, tx querier, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	rows, err := tx.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, scan)
}

func wrapPgError(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf(format+": %w", append(args, eventstore.FromPg(err))...)
}

const lockTimeoutSQL = `-- queries.lockTimeout
select set_config('lock_timeout', $1, true)`

// plannerSettingsSQL sets the planner options for the transaction. It forces index scans, because queue tables swing between
// empty and full, so plans must not depend on their size. It also disables JIT, and parallel workers so that a query
// uses only one CPU.
const plannerSettingsSQL = `-- queries.plannerSettings
select set_config('enable_seqscan', 'off', true),
       set_config('enable_bitmapscan', 'off', true),
       set_config('max_parallel_workers_per_gather', '0', true),
       set_config('jit', 'off', true)`

// This forces a generic plan, which suits all messages. Planning takes milliseconds, far longer than running the
// statement, so a session does it only once.
const genericPlanSQL = `-- queries.genericPlan
select set_config('plan_cache_mode', 'force_generic_plan', true)`

// customPlanSQL forces a custom plan, for statements whose best plan depends heavily on their parameters.
const customPlanSQL = `-- queries.customPlan
select set_config('plan_cache_mode', 'force_custom_plan', true)`

// batcher is a pool or a transaction.
type batcher interface {
	SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults
}

// queryWithPlanSettings runs a query with the planner settings of plannerSettingsSQL, and collects its rows.
func queryWithPlanSettings[T any](ctx context.Context, db batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	return queryInBatch(ctx, db, &pgx.Batch{}, scan, sql, args...)
}

// queryWithGenericPlan runs a query with a cached generic plan, and collects its rows.
func queryWithGenericPlan[T any](ctx context.Context, db batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	batch := &pgx.Batch{}
	batch.Queue(genericPlanSQL)
	return queryInBatch(ctx, db, batch, scan, sql, args...)
}

// queryWithCustomPlan plans a query for its parameters, runs it, and collects its rows.
func queryWithCustomPlan[T any](ctx context.Context, db batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	batch := &pgx.Batch{}
	batch.Queue(customPlanSQL)
	return queryInBatch(ctx, db, batch, scan, sql, args...)
}

// queryInBatch runs a query in a batch that already contains further planner settings, and collects its rows.
func queryInBatch[T any](
	ctx context.Context, db batcher, batch *pgx.Batch, scan pgx.RowToFunc[T], sql string, args ...any,
) (list []T, err error) {
	batch.Queue(plannerSettingsSQL)
	batch.Queue(sql, args...).Query(func(rows pgx.Rows) (err error) {
		list, err = pgx.CollectRows(rows, scan)
		return err
	})
	err = db.SendBatch(ctx, batch).Close()
	return list, err
}
