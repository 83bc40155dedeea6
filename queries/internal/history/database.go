package history

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// Database reads the part of the log that one PostgreSQL server has.
type Database struct {
	Pool          *pgxpool.Pool
	Store         *eventstore.Store
	OpenTxTimeout time.Duration       // how long to wait for open transactions that have published
	replica       *eventstore.Replica // nil on the primary
}

// NewDatabase returns the log on a pool's server.
func NewDatabase(pool *pgxpool.Pool) *Database {
	return &Database{Pool: pool, Store: eventstore.New(pool), OpenTxTimeout: eventstore.SettlePatience}
}

// View returns a view that has only the events in the database.
func (db *Database) View() *View { return &View{db: db} }

const logBeginSQL = `-- queries.logBegin
select coalesce((select b.first_position from leat.log_begin b), 1)`

// Begin returns the position from which retention has dropped nothing.
func (db *Database) Begin(ctx context.Context) (first domain.Position, err error) {
	err = db.Pool.QueryRow(ctx, logBeginSQL).Scan(&first)
	return first, err
}

const logHeadAndTimeSQL = `-- queries.logHeadAndTime
select leat_core.settled_position(),
       s.last_value,
       clock_timestamp()
from leat.position_seq s`

// HeadAndTime returns the settled position, the last position that was drawn, and the server's time.
func (db *Database) HeadAndTime(ctx context.Context) (settled, drawn domain.Position, now time.Time, err error) {
	err = db.Pool.QueryRow(ctx, logHeadAndTimeSQL).Scan(&settled, &drawn, &now)
	return settled, drawn, now, err
}

func (db *Database) now(ctx context.Context) (time.Time, error) {
	_, _, now, err := db.HeadAndTime(ctx)
	return now, err
}

// isReplicaFailure reports whether an error is a failure of the replica, as opposed to a regular result such as not_found.
func (db *Database) isReplicaFailure(ctx context.Context, err error) bool {
	refusal, ok := errors.AsType[*domain.Error](err)
	if db.replica == nil || err == nil || ctx.Err() != nil || (ok && refusal.Cause == nil) {
		return false
	}
	db.replica.Logger.Warn("query failed on the read replica; falling back to the primary", "error", err)
	return true
}

// The reasons why a search for effects may stop short of the end of the log.
const (
	LagReasonTransaction = "transaction"
	LagReasonProjection  = "projection"
)

// CausesCheckpointSQL reads the generation of the "causes" projection, and the position up to which it is complete.
const CausesCheckpointSQL = `-- queries.causesCheckpoint
select coalesce(max(p.generation), 0),
       greatest(max(p.position), (select b.first_position - 1 from leat.log_begin b), 0)
from leat.projections p
where p.name = 'causes' and p.state = 'live'`

// CausesLagReason tells why the "causes" projection lags: most of the events that it lacks follow an open transaction, which
// it cannot pass, or it is slow or stopped.
func (db *Database) CausesLagReason(ctx context.Context) (string, error) {
	var indexed domain.Position
	settled, drawn, _, err := db.HeadAndTime(ctx)
	if err == nil {
		err = db.Pool.QueryRow(ctx, CausesCheckpointSQL).Scan(nil, &indexed)
	}
	if drawn-settled > settled-indexed {
		return LagReasonTransaction, err
	}
	return LagReasonProjection, err
}
