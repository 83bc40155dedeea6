package queries

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
)

// database reads the part of the log that one PostgreSQL server has.
type database struct {
	pool          *pgxpool.Pool
	store         *eventstore.Store
	openTxTimeout time.Duration       // how long to wait for open transactions that have published
	replica       *eventstore.Replica // nil on the primary
}

// newDatabase returns the log on a pool's server.
func newDatabase(pool *pgxpool.Pool) *database {
	return &database{pool: pool, store: eventstore.New(pool), openTxTimeout: eventstore.SettlePatience}
}

// asView returns a view that has only the events in the database.
func (db *database) asView() *logView { return &logView{db: db} }

const logBeginSQL = `-- queries.logBegin
select coalesce((select b.first_position from leat.log_begin b), 1)`

// begin returns the position from which retention has dropped nothing.
func (db *database) begin(ctx context.Context) (first eventstore.Position, err error) {
	err = db.pool.QueryRow(ctx, logBeginSQL).Scan(&first)
	return first, err
}

const logHeadAndTimeSQL = `-- queries.logHeadAndTime
select leat_core.settled_position(),
       s.last_value,
       clock_timestamp()
from leat.position_seq s`

func (db *database) logHeadAndTime(ctx context.Context) (settled, drawn eventstore.Position, now time.Time, err error) {
	err = db.pool.QueryRow(ctx, logHeadAndTimeSQL).Scan(&settled, &drawn, &now)
	return settled, drawn, now, err
}

func (db *database) now(ctx context.Context) (time.Time, error) {
	_, _, now, err := db.logHeadAndTime(ctx)
	return now, err
}

// isReplicaFailure reports whether an error is a failure of the replica, as opposed to a regular result such as not_found.
func (db *database) isReplicaFailure(ctx context.Context, err error) bool {
	refusal, ok := errors.AsType[*eventstore.Error](err)
	if db.replica == nil || err == nil || ctx.Err() != nil || (ok && refusal.Cause == nil) {
		return false
	}
	db.replica.Logger.Warn("query failed on the read replica; falling back to the primary", "error", err)
	return true
}

// The reasons why a search for effects may stop short of the end of the log.
const (
	lagReasonTransaction = "transaction"
	lagReasonProjection  = "projection"
)

const causesCheckpointSQL = `-- queries.causesCheckpoint
select coalesce(max(p.generation), 0),
       greatest(max(p.position), (select b.first_position - 1 from leat.log_begin b), 0)
from leat.projections p
where p.name = 'causes' and p.state = 'live'`

// causesLagReason tells why the "causes" projection lags: most of the events that it lacks follow an open transaction, which
// it cannot pass, or it is slow or stopped.
func (db *database) causesLagReason(ctx context.Context) (string, error) {
	var indexed eventstore.Position
	settled, drawn, _, err := db.logHeadAndTime(ctx)
	if err == nil {
		err = db.pool.QueryRow(ctx, causesCheckpointSQL).Scan(nil, &indexed)
	}
	if drawn-settled > settled-indexed {
		return lagReasonTransaction, err
	}
	return lagReasonProjection, err
}
