package server

import (
	"context"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore"
)

// restoreGate checks on each new connection, before any request uses it, whether the database was restored from a
// backup. A restore ends all sessions, so no request sees the restored database before its streams have new epochs
// (generations of offsets).
type restoreGate struct {
	store atomic.Pointer[eventstore.Store] // nil until the broker has made its first check
	log   eventstore.LogID
	stop  context.CancelCauseFunc // stops the broker
}

const recoveringSQL = `-- server.recovering
select pg_is_in_recovery()`

// check runs restore detection on a new connection. It rejects a server that is still in recovery, because the
// connection would survive promotion without being checked again. If the detection itself fails, it accepts the
// connection, and the background task "restores" retries and reports the error.
func (g *restoreGate) check(ctx context.Context, conn *pgx.Conn) error {
	store := g.store.Load()
	if store == nil {
		return nil
	}
	var recovering bool
	if err := conn.QueryRow(ctx, recoveringSQL).Scan(&recovering); err != nil {
		return err
	}
	if recovering {
		return &pgconn.PgError{Severity: "FATAL", Code: "57P03", Message: "the server is a standby, or still in recovery"}
	}
	if err := g.checkLog(ctx, conn); err != nil {
		return err
	}
	if err := store.NoticeRestoreOn(ctx, conn); conn.IsClosed() {
		return err
	}
	return nil
}
