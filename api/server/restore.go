package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/migrations/pgserver"
	"leat/projections"
)

// Restore fills an empty database from an archive. The target is config.DatabaseURL if set, or else a private
// PostgreSQL in config.Data. Archives hold no credentials, so it writes a new administrator token to config.TokenFile.
func Restore(ctx context.Context, config Config, from archive.RestoreConfig) (result archive.Restored, err error) {
	config = config.withDefaults()
	restore, err := archive.NewRestore(ctx, from)
	if err != nil {
		return result, err
	}
	config.restoring = true
	err = withDatabase(ctx, config, func(ctx context.Context, config Config, _ *pgserver.Server) error {
		pool, err := pgsession.Open(ctx, config.DatabaseURL)
		if err != nil {
			return err
		}
		defer pool.Close()
		if err := archive.CheckEmpty(ctx, pool); err != nil {
			return err
		}
		if _, err := Migrate(ctx, pool, config.Logger); err != nil {
			return err
		}
		var admin string
		result, err = restore.Run(ctx, pool, func(ctx context.Context) (err error) {
			// Discard the rebuild's log output: it warns about every read model that differs from the event log, and
			// after a restore they all do.
			if _, err = projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(ctx, time.Hour); err == nil {
				admin, err = WriteAdminToken(ctx, pool, config.TokenFile, "restore")
			}
			return err
		})
		result.Notes = append(result.Notes, adminTokenNotes(admin, config)...)
		return err
	})
	return result, err
}

func adminTokenNotes(admin string, config Config) []string {
	if admin == "" {
		return nil
	}
	return []string{fmt.Sprintf("A new token of the administrator %s is in %s.", admin, config.TokenFile)}
}

// restoreGate checks on each new connection, before any request uses it, whether the database was restored from a
// backup. A restore ends all sessions, so no request sees the restored database before its streams have new epochs
// (generations of offsets).
type restoreGate struct {
	store      atomic.Pointer[eventstore.Store] // nil until the broker has made its first check
	logID      domain.LogID
	stopBroker context.CancelCauseFunc // stops the broker
}

const recoveringSQL = `-- server.recovering
select pg_is_in_recovery()`

const restoreUncheckedSQL = `-- server.restoreUnchecked
select leat_core.restore_unchecked()`

// check runs restore detection on a new connection. It rejects a server that is still in recovery, because the
// connection would survive promotion without being checked again, and one whose new epoch waits for a lock. If the detection
// fails otherwise, it accepts the connection, and the background task "restores" retries and reports the error.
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
	if err := g.checkLogID(ctx, conn); err != nil {
		return err
	}
	err := store.NoticeRestoreOn(ctx, conn)
	var unchecked bool
	if errors.Is(err, &domain.Error{Code: domain.Busy}) && conn.QueryRow(ctx, restoreUncheckedSQL).Scan(&unchecked) == nil && unchecked {
		return &pgconn.PgError{Severity: "FATAL", Code: "57P03", Message: "a new epoch waits for an open transaction that has published"}
	}
	if conn.IsClosed() {
		return err
	}
	return nil
}
