package queries

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/reconcile"
	"leat/queries/internal/stmt"
)

// rebuildingRetryAfter is when to ask again while the views are rebuilt.
const rebuildingRetryAfter = time.Second

// Queries reads the queue views and the log.
type Queries struct {
	pool  *pgxpool.Pool
	store *eventstore.Store
	db    *history.Database // the log in the database of pool
	log   *history.Log      // the whole log, with the read replica and the archive

	asOfSemaphore chan struct{} // held while a point-in-time query reads the log

	// DeadLetterGroups first samples deadLetterSampleRows runs, and then reads as many as it can within deadLetterScanBudget.
	deadLetterSampleRows int
	deadLetterScanBudget time.Duration

	reconcileBounds reconcile.Bounds

	knownRuns *knownRuns
}

// New makes Queries for a pool.
func New(pool *pgxpool.Pool) *Queries {
	db := history.NewDatabase(pool)
	return &Queries{
		pool: pool, store: db.Store, db: db, log: history.OfDatabase(db), asOfSemaphore: make(chan struct{}, 1),
		deadLetterSampleRows: 100_000, deadLetterScanBudget: time.Second, reconcileBounds: reconcile.DefaultBounds,
		knownRuns: &knownRuns{},
	}
}

// OfArchive returns Queries that need no database. They support only Message, History, Lineage, FamilyHistory, Flow,
// Find, ChannelNames and PastMessages.
func OfArchive(r *archive.Reader) *Queries {
	return &Queries{log: history.OfArchive(r), reconcileBounds: reconcile.DefaultBounds}
}

// ContinueInto makes queries about messages fall back to an archive for events that retention has dropped. Call it
// before the first query.
func (q *Queries) ContinueInto(r *archive.Reader) { q.log.ContinueInto(r) }

// ReadFrom sends queries that need only the log to a read replica. Call it before the first query.
func (q *Queries) ReadFrom(r *eventstore.Replica) { q.log.ReadFrom(r) }

// runPreferringReplica runs a plain read on the replica if that can serve it, and otherwise on the primary.
func (q *Queries) runPreferringReplica(ctx context.Context, ask func(*Queries) error) error {
	return q.log.ReadDatabase(ctx, func(db *history.Database) error {
		return ask(&Queries{pool: db.Pool, store: db.Store, db: db})
	})
}

const lockViewsSQL = `-- queries.lockViews
lock table leat.views_alive, leat.queue_runs in access share mode`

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
		batch.Queue(stmt.LockTimeoutSQL, "2s")
		batch.Queue(stmt.PlannerSettingsSQL)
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
func rowOrNotFound[T any](rows pgx.Rows, scan pgx.RowToFunc[T], missing *domain.Error) (T, error) {
	v, err := pgx.CollectExactlyOneRow(rows, scan)
	if errors.Is(err, pgx.ErrNoRows) {
		return v, missing
	}
	return v, err
}

func viewsRebuildingError() *domain.Error {
	e := domain.NewError(domain.ViewsRebuilding, "The queue views are being rebuilt from the log; try again soon.")
	e.RetryAfter = rebuildingRetryAfter
	return e
}
