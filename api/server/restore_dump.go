package server

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/pgsession"
	"leat/migrations/pgserver"
)

// RestoreDump fills the new data folder config.Data from a dump of pg_dump, completely or not at all. A dump has neither
// key, so it sets pseudonymKey and copies config.SigningKey into the folder, if they are given. Like Restore, it writes a
// new administrator token to config.TokenFile. With skipDamaged, a log that does not match its seals is restored as it is.
func RestoreDump(ctx context.Context, config Config, dump string, pseudonymKey []byte, skipDamaged bool) (result archive.Restored, err error) {
	config = config.withDefaults()
	keyFile := filepath.Join(config.Data, "signing.key")
	keys, err := signingKeysFor(keyFile, config.SigningKey)
	if err != nil {
		return result, err
	}
	err = pgserver.Restore(ctx, pgserver.Config{DataDir: config.Data, Logger: config.Logger}, dump, func(database *pgserver.Server) error {
		pool, err := pgsession.Open(ctx, database.URL())
		if err != nil {
			return err
		}
		defer pool.Close()
		if result, err = adoptDump(ctx, pool, config, pseudonymKey); err != nil {
			return err
		}
		switch fault, err := firstChainFault(ctx, eventstore.New(pool)); {
		case err != nil:
			return err
		case fault != nil && !skipDamaged:
			return fmt.Errorf("nothing was restored: the dump is damaged, or the database already was: positions %d to %d do not match their seal; "+
				"use another backup, or accept the damage with --skip-damaged", fault.From, fault.To)
		case fault != nil:
			result.Notes = append(result.Notes, "The log does not match its seals; leat verify --chain lists the damage. "+
				"While it has those events, it cannot be archived, and its dumps need --skip-damaged too.")
		}
		if keys == nil {
			result.Notes = append(result.Notes, "Nothing is signed until you copy the signing key to "+keyFile+".")
		} else if err := keys.Replace(keyFile); err != nil {
			return err
		}
		admin, err := WriteAdminToken(ctx, pool, config.TokenFile, "restore")
		result.Notes = append(result.Notes, adminTokenNotes(admin, config)...)
		return err
	})
	return result, err
}

// firstChainFault finds damage that pg_restore cannot see, because a dump without compression has no checksums.
func firstChainFault(ctx context.Context, store *eventstore.Store) (*domain.ChainFault, error) {
	start, err := store.ChainStart(ctx)
	page := domain.ChainPage{End: start, More: true}
	for err == nil && page.More {
		if page, err = store.VerifyChain(ctx, page.End, nil); len(page.Faults) > 0 {
			return &page.Faults[0], err
		}
	}
	return nil, err
}

// signingKeysFor returns the keys that a data folder's keyFile is to hold: its own, or those of the file saved, if any.
func signingKeysFor(keyFile, saved string) (evidence.Keys, error) {
	own, err := evidence.ReadKeys(keyFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	} else if saved == "" {
		return own, nil
	}
	keys, err := evidence.ReadKeys(saved)
	if err == nil && own != nil && !slices.Equal(own, keys) {
		err = fmt.Errorf("%s holds another signing key than %s: move it away first", keyFile, saved)
	}
	return keys, err
}

const (
	wasServedSQL = `-- server.wasServed
select exists (select from leat.home) and (exists (select from leat.events) or not exists (select from leat.channels))`

	setPseudonymKeySQL = `-- server.setPseudonymKey
select set_config('leat.pseudonym_key', $1, true)`

	restoredRangeSQL = `-- server.restoredRange
select least((select min(e.position) from leat.events e), h.restored_after),
       h.restored_after,
       coalesce((select e.at from leat.events e where e.position = h.restored_after), h.restored_at),
       (select (e.data ->> 'epoch')::bigint from leat.events e where e.position = h.restored)
from leat.home h`
)

// adoptDump upgrades a database that pg_restore has filled, gives it its pseudonym key, and begins its new epoch.
func adoptDump(ctx context.Context, pool *pgxpool.Pool, config Config, pseudonymKey []byte) (result archive.Restored, err error) {
	var served bool
	if err := pool.QueryRow(ctx, wasServedSQL).Scan(&served); !served {
		return result, errors.Join(errors.New("nothing was restored: the dump lacks Leat's tables or their rows; dump the broker's whole database"), err)
	}
	if err := migrateDump(ctx, pool, config.Logger); err != nil {
		return result, err
	}
	result.Notes = []string{
		"Applications find their database URL in " + filepath.Join(config.Data, "application.url") + ". Your own database roles, grants and revokes were not restored.",
		"If this database replaces the original, run leat archive --takeover once a broker serves it.",
	}
	if pseudonymKey == nil {
		result.Notes = append(result.Notes, "Without --pseudonym-key, erased routing keys and dedup IDs are no longer recognized.")
	} else {
		batch := &pgx.Batch{}
		batch.Queue(setPseudonymKeySQL, hex.EncodeToString(pseudonymKey))
		batch.Queue(`refresh materialized view leat.pseudonym_key`)
		if err := pool.SendBatch(ctx, batch).Close(); err != nil {
			return result, fmt.Errorf("set the pseudonym key: %w", err)
		}
	}
	store := eventstore.New(pool)
	store.Logger = slog.New(slog.DiscardHandler) // it would warn of the restore
	if err := store.NoticeRestore(ctx, true); err != nil {
		return result, err
	}
	err = pool.QueryRow(ctx, restoredRangeSQL).Scan(&result.From, &result.To, &result.At, &result.Epoch)
	return result, err
}

const outdateFunctionsSQL = `-- server.outdateFunctions
update leat.sql_functions set digest = 'restored'`

// migrateDump upgrades the schema, and recreates Leat's functions even if they seem current: a dump has no checksum
// of their text, so pg_restore cannot see damage there.
func migrateDump(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger) error {
	if result, err := Migrate(ctx, pool, logger); err != nil || result.Functions {
		return err
	}
	if _, err := pool.Exec(ctx, outdateFunctionsSQL); err != nil {
		return err
	}
	_, err := Migrate(ctx, pool, logger)
	return err
}
