package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/safefile"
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
				admin, err = issueAdminToken(ctx, pool, config)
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

const oldestAdminSQL = `-- server.oldestAdmin
select u.name from leat.users u where u.role = 'admin' and not u.disabled order by u.created_at limit 1`

// issueAdminToken gives the oldest administrator a token, and returns the name; "" if there are no users.
func issueAdminToken(ctx context.Context, pool *pgxpool.Pool, config Config) (name string, err error) {
	if err := pool.QueryRow(ctx, oldestAdminSQL).Scan(&name); errors.Is(err, pgx.ErrNoRows) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	secret := commands.NewSecret()
	if err := writeNewToken(config.TokenFile, secret); err != nil {
		return "", fmt.Errorf("write the administrator's token; choose another file with --new-token-file: %w", err)
	}
	broker := commands.New(commands.Config{Pool: pool, Logger: config.Logger})
	_, _, err = broker.CreateToken(ctx, "leat", commands.TokenSpec{User: name, Secret: secret, Label: "restore"})
	return name, err
}

// writeNewToken writes the token to a file. It renames an existing file instead of overwriting it, because that may
// hold another broker's token.
func writeNewToken(file string, secret commands.Secret) error {
	if err := safefile.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	if info, err := os.Lstat(file); err == nil && info.Mode().IsRegular() {
		if err := safefile.Rename(file, file+".before-"+secret.ID); err != nil {
			return err
		}
	}
	return safefile.Overwrite(file, safefile.Bytes([]byte(secret.Reveal()+"\n")))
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
