package queries

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/archive"
)

// Limits of pages.
const (
	DefaultLimit = 100
	MaxLimit     = 1000
)

// rebuildingRetryAfter is when to ask again while the views are rebuilt.
const rebuildingRetryAfter = time.Second

// Queries reads the queue views and the log.
type Queries struct {
	pool              *pgxpool.Pool
	store             *eventstore.Store
	source            eventSource
	archive           *archive.Reader // nil: there is none
	openTxTimeout     time.Duration   // how long to wait for open transactions that have published
	asOfSemaphore     chan struct{}   // semaphore, held while a point-in-time query reads the log
	cachedTransitions atomic.Pointer[transitionsByKind]

	replica        *eventstore.Replica // nil: there is none
	replicaQueries *Queries            // the instance that queries the replica; nil without a replica, and in that instance

	// DeadLetterGroups first samples deadLetterSampleRows queue rows, and then reads as many as it can within deadLetterScanBudget.
	deadLetterSampleRows int
	deadLetterScanBudget time.Duration

	reconcileBounds reconcileBounds
}

// New makes Queries for a pool.
func New(pool *pgxpool.Pool) *Queries {
	q := &Queries{
		pool: pool, store: eventstore.New(pool), openTxTimeout: eventstore.SettlePatience, asOfSemaphore: make(chan struct{}, 1),
		deadLetterSampleRows: 100_000, deadLetterScanBudget: time.Second, reconcileBounds: defaultReconcileBounds,
	}
	q.source = liveLog{q}
	return q
}

const lockTimeoutSQL = `-- queries.lockTimeout
select set_config('lock_timeout', $1, true)`

const lockViewsSQL = `-- queries.lockViews
lock table leat.views_alive, leat.queue_runs in access share mode`

// plannerSettingsSQL sets the planner options for the transaction. It forces index scans, because queue tables swing between
// empty and full, so plans must not depend on their size. It also disables JIT, and parallel workers so that a query
// uses only one CPU.
const plannerSettingsSQL = `-- queries.plannerSettings
select set_config('enable_seqscan', 'off', true),
       set_config('enable_bitmapscan', 'off', true),
       set_config('max_parallel_workers_per_gather', '0', true),
       set_config('jit', 'off', true)`

const viewsIntactSQL = `-- queries.viewsIntact
select exists (select from leat.views_alive)`

// readViews runs read in one snapshot of complete queue views. It takes the lock before the
// snapshot, because a rebuild truncates the tables, and a snapshot does not protect from
// that.
func (q *Queries) readViews(ctx context.Context, read func(pgx.Tx) error) error {
	options := pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}
	err := pgx.BeginTxFunc(ctx, q.pool, options, func(tx pgx.Tx) error {
		var alive bool
		batch := &pgx.Batch{}
		batch.Queue(lockTimeoutSQL, "2s")
		batch.Queue(plannerSettingsSQL)
		batch.Queue(lockViewsSQL)
		batch.Queue(viewsIntactSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&alive) })
		if err := tx.SendBatch(ctx, batch).Close(); err != nil {
			return err
		}
		if !alive {
			return viewsRebuildingError()
		}
		return read(tx)
	})
	return eventstore.FromPg(err)
}

// rowOrNotFound reads a row that may be missing.
func rowOrNotFound[T any](rows pgx.Rows, scan pgx.RowToFunc[T], missing *eventstore.Error) (T, error) {
	v, err := pgx.CollectExactlyOneRow(rows, scan)
	if errors.Is(err, pgx.ErrNoRows) {
		return v, missing
	}
	return v, err
}

func viewsRebuildingError() *eventstore.Error {
	e := eventstore.NewError(eventstore.ViewsRebuilding, "The queue views are being rebuilt from the log; try again soon.")
	e.RetryAfter = rebuildingRetryAfter
	return e
}

func channelNotFound(name string) *eventstore.Error {
	return eventstore.NewError(eventstore.ChannelNotFound, "There is no channel %q.", name)
}

func invalidFieldError(field, format string, args ...any) *eventstore.Error {
	e := eventstore.NewError(eventstore.InvalidField, format, args...)
	e.Field = field
	return e
}

// checkLimit returns the number of rows to read. 0 means the default.
func checkLimit(limit int) (int, error) {
	switch {
	case limit == 0:
		return DefaultLimit, nil
	case limit < 0 || limit > MaxLimit:
		return 0, invalidFieldError("limit", "must be from 1 to %d", MaxLimit)
	default:
		return limit, nil
	}
}

// checkText refuses text that PostgreSQL cannot store.
func checkText(field, text string) error {
	if strings.IndexByte(text, 0) >= 0 || !utf8.ValidString(text) {
		return invalidFieldError(field, "must be UTF-8 without NUL")
	}
	return nil
}

// nullIfEmpty makes the parameter of a filter. "" becomes null.
func nullIfEmpty(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}

func collect[T any](ctx context.Context, tx querier, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	rows, err := tx.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, scan)
}

// querier is a pool, a connection or a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

func wrapPgError(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf(format+": %w", append(args, eventstore.FromPg(err))...)
}
