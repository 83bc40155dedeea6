package eventstore

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/supervise"
)

// Store reads the log of one database, and makes its partitions in advance.
type Store struct {
	// Logger gets messages of background work. Default: slog.Default().
	Logger *slog.Logger
	// PartitionAge is how long new events go to the same partition of the log. Default:
	// until it is full.
	PartitionAge time.Duration
	// KeyFile has the keys that sign checkpoints. It is read for each signature. Default: none are signed.
	KeyFile string
	// Archive is where Prove finds what retention has dropped. A Store without a database can prove from it alone.
	// Default: none.
	Archive interface {
		ReadSealed(ctx context.Context, use func(ArchivedLog) error) error
	}
	// ArchiveChecker verifies files of the continuous archive, which must happen before retention drops their events.
	// archive.Follower implements it. If it is nil, retention waits for an archiving broker to verify them.
	ArchiveChecker interface {
		Check(ctx context.Context) (released bool, err error)
	}

	pool            *pgxpool.Pool
	lastSeenLogGaps atomic.Pointer[string] // the log ranges found missing at the last check for manually dropped partitions

	durableTo, replicatedTo atomic.Int64 // the last results of DurablePosition and ReplicatedPosition
	prunedTo                atomic.Int64 // where the log began at the last pruneHistory
	restoreCanary           atomic.Pointer[restoreCanary]
	lastSignedCheckpoint    atomic.Pointer[evidence.Checkpoint] // the last checkpoint that was signed
	closedPartitions        atomic.Bool                         // maintenance has closed partitions since plans were last renewed
	partitionWatch          partitionWatch
}

// New makes a Store for a migrated database.
func New(pool *pgxpool.Pool) *Store { return &Store{pool: pool} }

// querier is the common part of a pool and a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// forceIndexScansSQL makes PostgreSQL use the indexes, even if the log was never analyzed. It also sets UTF-8, in case the
// session has another client encoding.
const forceIndexScansSQL = `-- eventstore.forceIndexScans
select set_config('enable_seqscan', 'off', true),
       set_config('enable_bitmapscan', 'off', true),
       set_config('jit', 'off', true),
       set_config('client_encoding', 'UTF8', true)`

// withIndexScans runs the callback in a transaction whose planner settings force index scans, for reading events.
func (s *Store) withIndexScans(ctx context.Context, do func(tx pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, forceIndexScansSQL); err != nil {
			return err
		}
		return do(tx)
	})
}

// settledPositionSQL must run before the statement that reads events: only a later
// statement sees all commits up to that position.
const settledPositionSQL = `-- eventstore.settledPosition
select leat_core.settled_position()`

// SettledPosition returns the highest position up to which all events are committed or
// rolled back for good. Only an open transaction that has appended events holds it back.
func (s *Store) SettledPosition(ctx context.Context) (domain.Position, error) {
	return settledPosition(ctx, s.pool)
}

func settledPosition(ctx context.Context, db querier) (domain.Position, error) {
	rows, err := db.Query(ctx, settledPositionSQL)
	if err != nil {
		return 0, FromPg(err)
	}
	position, err := pgx.CollectExactlyOneRow(rows, pgx.RowTo[domain.Position])
	return position, FromPg(err)
}

// ClockSlack is how long an append may wait for a lock after it has read the clock and
// before it draws its position. Apart from such waits, times are in the order of positions.
const ClockSlack = time.Minute

// SettlePatience is how long readers wait by default for open transactions that have
// published.
const SettlePatience = 5 * time.Second

// settledBackoff paces how Settle polls for open appends to end: often at first, because most appends are short, then
// less often.
var settledBackoff = supervise.Backoff{Min: 5 * time.Millisecond, Max: 250 * time.Millisecond}

const firstUnsettledTimeSQL = `-- eventstore.firstUnsettledTime
select e.at
from leat_core.next_event($1::bigint + 1) e
where e.position <= $2`

// Settle waits until all committed events up to a position are settled, which means that no earlier append is still
// open, and returns the settled position. If older is not zero, it waits only for events older than that time. On
// timeout the error is Busy, and names the session that holds the log back.
func (s *Store) Settle(ctx context.Context, to domain.Position, older time.Time, timeout time.Duration) (domain.Position, error) {
	for began, pause := time.Now(), settledBackoff.Min; ; pause = settledBackoff.Next(pause) {
		settled, err := s.SettledPosition(ctx)
		if err != nil || settled >= to {
			return settled, err
		}
		rows, err := s.pool.Query(ctx, firstUnsettledTimeSQL, settled, to)
		if err != nil {
			return 0, FromPg(err)
		}
		next, err := pgx.CollectRows(rows, pgx.RowTo[time.Time])
		switch {
		case err != nil:
			return 0, FromPg(err)
		case len(next) == 0, !older.IsZero() && next[0].After(older.Add(ClockSlack)):
			return settled, nil
		case time.Since(began) >= timeout:
			return settled, s.openAppendError(ctx, settled, to)
		}
		if !supervise.Sleep(ctx, pause) {
			return settled, ctx.Err()
		}
	}
}

func (s *Store) openAppendError(ctx context.Context, settled, to domain.Position) error {
	holder, err := s.OpenAppend(ctx, to)
	if err != nil {
		return err
	}
	name := "it has just ended"
	if holder != nil {
		name = holder.String()
	}
	e := domain.NewError(domain.Busy, "An open transaction has published and holds the log back at position %d: %s. "+
		"Wait until it ends, or ask for no more than that position.", settled, name)
	e.RetryAfter = time.Second
	return e
}
