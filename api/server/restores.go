package server

import (
	"context"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// restoreGate checks each new connection for a restore before any request uses it. A restore ends all sessions,
// so no request sees the restored database with its old epochs.
type restoreGate struct {
	store atomic.Pointer[eventstore.Store] // nil until the broker has made its first check
}

// check admits a connection whose check has failed: the task "restores" repeats it and reports the error.
func (g *restoreGate) check(ctx context.Context, conn *pgx.Conn) error {
	if store := g.store.Load(); store != nil {
		if err := store.NoticeRestoreOn(ctx, conn); conn.IsClosed() {
			return err
		}
	}
	return nil
}
