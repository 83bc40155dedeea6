package server

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/domain"
)

const ensureLogIDSQL = `-- server.ensureLogID
select leat_core.open_log()`

// ensureLogID returns the ID of the database's log. A new log gets its ID now.
func ensureLogID(ctx context.Context, pool *pgxpool.Pool) (id domain.LogID, err error) {
	if err := pool.QueryRow(ctx, ensureLogIDSQL).Scan(&id); err != nil {
		return "", fmt.Errorf("read the ID of the log: %w", eventstore.FromPg(err))
	}
	return id, nil
}

var errLogIDMismatch = errors.New("the database URL now leads to another log: start the broker again to serve that one")

const logIDSQL = `-- server.logID
select leat.log_id()`

// checkLogID stops the broker if a new connection has reached another log, as after a change of DNS. The broker would
// otherwise label that log's messages with the wrong ID. A database that cannot tell, such as one in the middle of a
// restore, passes.
func (g *restoreGate) checkLogID(ctx context.Context, conn *pgx.Conn) error {
	var found domain.LogID
	if conn.QueryRow(ctx, logIDSQL).Scan(&found) == nil && g.logID.Foreign(found) {
		g.stopBroker(fmt.Errorf("%w (%s instead of %s)", errLogIDMismatch, found, g.logID))
		return &pgconn.PgError{Severity: "FATAL", Code: "57P03", Message: "the database holds another log"}
	}
	return nil
}
