package migrations

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// upgrade takes a database to the wanted state.
type upgrade struct {
	pool        *pgxpool.Pool
	logger      *slog.Logger
	callerCheck func(context.Context, pgx.Tx) error // the caller's check, as passed to Upgrade; may be nil
	target      targetSchema
	result      *Result

	// The current transaction, and the state that it found under the migration lock.
	tx      pgx.Tx
	current databaseState
}

// run changes tables and functions in one transaction. Only new enum values are committed before
// it, because PostgreSQL cannot use them in the transaction that adds them. No release is
// disturbed by unused values.
func (u *upgrade) run(ctx context.Context) error {
	for _, phase := range []func(context.Context) error{u.addEnumValues, u.migrateSchema} {
		before := *u.result
		if err := u.runLocked(ctx, phase); err != nil {
			*u.result = before
			return u.withLockLimitHint(ctx, err)
		}
	}
	return nil
}

// locksToUpgradeSQL estimates the max_locks_per_transaction that an upgrade needs. Upgrading the oldest storage format
// takes about 25 locks per partition.
const locksToUpgradeSQL = `-- migrations.locksToUpgrade
select count(*), greatest(64 * ceil(25.0 * count(*) / current_setting('max_connections')::integer / 64)::integer,
    2 * current_setting('max_locks_per_transaction')::integer)
from pg_catalog.pg_inherits i
where i.inhparent = to_regclass('leat.events')`

// withLockLimitHint says what to do if the lock table is too small. An upgrade is one transaction, so it holds the
// locks of all indexes that it replaces.
func (u *upgrade) withLockLimitHint(ctx context.Context, err error) error {
	var partitions, locks int
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || !strings.Contains(pg.Hint, "max_locks_per_transaction") ||
		u.pool.QueryRow(ctx, locksToUpgradeSQL).Scan(&partitions, &locks) != nil {
		return err
	}
	return fmt.Errorf("%w: the upgrade locks all %d partitions of the log with their indexes, and was rolled back. "+
		"Set max_locks_per_transaction = %d where the server's settings are managed (its configuration file, its command line, "+
		"Patroni or the hosted service), restart PostgreSQL, and upgrade again", err, partitions, locks)
}

// shortLockTimeoutSQL keeps other transactions from queueing for long behind an upgrade that waits for a table.
const shortLockTimeoutSQL = `set local lock_timeout = '1s';`

// The connection check releases the locks of an upgrade that was killed in a long statement.
const upgradeSettingsSQL = `-- migrations.upgradeSettings
` + shortLockTimeoutSQL + `
set local statement_timeout = 0;
set local search_path = '';
do $$
begin
    set local client_connection_check_interval = '1s';
exception when invalid_parameter_value then
    null; -- the setting is not supported on every operating system
end
$$`

// runLocked runs a phase in a transaction, unless another broker has finished the upgrade meanwhile.
func (u *upgrade) runLocked(ctx context.Context, phase func(context.Context) error) error {
	err := u.runWithProgressLog(ctx, "wait for the migration lock", func() (err error) {
		u.tx, err = beginLockedTx(ctx, u.pool)
		return err
	})
	if err != nil {
		return err
	}
	defer rollback(ctx, u.tx)
	if u.current, err = readUpgradableState(ctx, u.tx, &u.target); err != nil || u.current.state == u.target.state {
		return err
	}
	if _, err := u.tx.Exec(ctx, upgradeSettingsSQL); err != nil {
		return err
	}
	if err := phase(ctx); err != nil {
		return err
	}
	return u.tx.Commit(ctx)
}

var addValuePattern = regexp.MustCompile(`(?m)^(alter type \S+ add value) (?:if not exists )?([^;]+;)`)

func (u *upgrade) addEnumValues(ctx context.Context) error {
	pending := u.target.migrationsAfter(u.current.version)
	first := slices.IndexFunc(pending, func(m migration) bool { return addValuePattern.MatchString(m.text) })
	if first < 0 {
		return nil
	}
	if u.current.version == 0 { // the enum does not exist yet
		if err := u.apply(ctx, pending[:first]); err != nil {
			return err
		}
	}
	var statements []string
	if u.current.legacySchema == format1 {
		statements = addFormat2KindStatements()
	}
	for _, m := range pending {
		for _, match := range addValuePattern.FindAllStringSubmatch(m.text, -1) {
			statements = append(statements, match[1]+" if not exists "+match[2])
		}
	}
	return u.exec(ctx, "add event kinds", strings.Join(statements, "\n"))
}

// lockedTablesSQL lists the tables that an upgrade locks up front, so that a busy table cannot force it to repeat a
// long step. views_alive and channels come first, to match the order in which commands lock tables.
const lockedTablesSQL = `-- migrations.lockedTables
select array_agg(format('leat.%I', c.relname) order by c.relname not in ('views_alive', 'channels'), c.oid)
from pg_catalog.pg_class c
where c.relnamespace = 'leat'::regnamespace and c.relkind in ('r', 'p') and not c.relispartition
  and pg_has_role(c.relowner, 'usage')`

// stopVacuumSQL takes a lock that conflicts with vacuum, but not with reads and writes. PostgreSQL cancels an
// autovacuum once it has blocked a session for deadlock_timeout, so the lock timeout has to be longer than that.
const stopVacuumSQL = `-- migrations.stopVacuum
select set_config('lock_timeout', least(setting::bigint + 5000, 60000)::text, true) from pg_catalog.pg_settings where name = 'deadlock_timeout';
lock table %s in share update exclusive mode;
` + shortLockTimeoutSQL

// lockTables begins the pause of the running brokers. It gets vacuum out of the way first, while they still serve.
func (u *upgrade) lockTables(ctx context.Context) error {
	var names []string
	if err := u.tx.QueryRow(ctx, lockedTablesSQL).Scan(&names); err != nil {
		return fmt.Errorf("list the tables: %w", err)
	}
	tables := strings.Join(names, ", ")
	if err := u.exec(ctx, "wait for vacuum", fmt.Sprintf(stopVacuumSQL, tables)); err != nil {
		return err
	}
	return u.exec(ctx, "lock the tables", "lock table "+tables)
}

func (u *upgrade) migrateSchema(ctx context.Context) error {
	pending := u.target.migrationsAfter(u.current.version)
	if u.current.needsTableLocks(pending) {
		if err := u.lockTables(ctx); err != nil {
			return err
		}
	}
	if err := u.apply(ctx, pending); err != nil {
		return err
	}
	if err := u.runWithProgressLog(ctx, "replace functions", func() error { return replaceFunctions(ctx, u.tx, u.target) }); err != nil {
		return err
	}
	u.result.Functions = true
	if !u.current.mayHaveBeenUsed() {
		return nil
	}
	if err := u.runAfterMigrationHooks(ctx, pending); err != nil || u.callerCheck == nil {
		return err
	}
	return u.runWithProgressLog(ctx, "check the start of the broker", func() error { return u.runCheckInSavepoint(ctx) })
}

// runCheckInSavepoint runs the check passed to Upgrade against the upgraded schema, in a savepoint that it then rolls back.
func (u *upgrade) runCheckInSavepoint(ctx context.Context) error {
	trial, err := u.tx.Begin(ctx)
	if err != nil {
		return err
	}
	if err := u.callerCheck(ctx, trial); err != nil {
		return err
	}
	return trial.Rollback(ctx)
}

const recordMigrationSQL = `-- migrations.recordMigration
with known as (
    update leat.schema_versions set checksum = $2 where version_id = $1 returning id
)
insert into leat.schema_versions (version_id, is_applied, checksum)
select $1, true, $2
where not exists (select from known)`

const recordSignaturesSQL = `-- migrations.recordSignatures
update leat.sql_functions set signatures = regexp_split_to_array($1, '\r?\n')`

// apply applies migrations, and records their checksums and those of all earlier ones.
func (u *upgrade) apply(ctx context.Context, pending []migration) error {
	if len(pending) == 0 && u.current.version > 0 {
		return nil
	}
	if err := u.exec(ctx, "create schema leat", bootstrapSQL); err != nil {
		return err
	}
	if u.current.legacySchema != nil {
		if _, err := u.tx.Exec(ctx, recordSignaturesSQL, u.current.legacySchema.functionSignatures); err != nil {
			return err
		}
	}
	if u.current.legacySchema == format1 {
		if err := u.convertFormat1(ctx); err != nil {
			return err
		}
	}
	var last int64
	for _, m := range pending {
		if err := u.exec(ctx, "apply migration "+m.name, addValuePattern.ReplaceAllString(m.text, "")); err != nil {
			return err
		}
		u.result.Applied = append(u.result.Applied, m.name)
		last = m.version
	}
	for _, m := range u.target.migrationsUpTo(last) {
		if _, err := u.tx.Exec(ctx, recordMigrationSQL, m.version, m.checksum()); err != nil {
			return fmt.Errorf("record migration %s: %w", m.name, err)
		}
	}
	return nil
}

// runAfterMigrationHooks runs the parts of migrations that need the new functions.
func (u *upgrade) runAfterMigrationHooks(ctx context.Context, applied []migration) error {
	for _, m := range applied {
		hook := m.afterMigrationCall()
		var exists bool
		if err := u.tx.QueryRow(ctx, `select to_regprocedure($1) is not null`, hook).Scan(&exists); err != nil {
			return err
		}
		if !exists {
			continue
		}
		if err := u.exec(ctx, "finish migration "+m.name, "select "+hook); err != nil {
			return err
		}
	}
	if u.current.legacySchema == format1 {
		return u.exec(ctx, "rebuild the queues from the log", finishFormat1SQL)
	}
	return nil
}

// exec runs a script as one step.
func (u *upgrade) exec(ctx context.Context, name, script string) error {
	return u.runWithProgressLog(ctx, name, func() error {
		_, err := u.tx.Exec(ctx, script)
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Detail != "" {
			return fmt.Errorf("%w: %s", err, pg.Detail) // the detail names the object that blocks the migration
		}
		return err
	})
}

// progressInterval is how often a step that is still running is logged.
const progressInterval = 2 * time.Second

// runWithProgressLog runs a part of the upgrade, and logs its progress if it takes long.
func (u *upgrade) runWithProgressLog(ctx context.Context, name string, do func() error) error {
	message := "upgrade in progress"
	if u.result.From == 0 {
		message = "creating the schema"
	}
	var reporter sync.WaitGroup
	defer reporter.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	reporter.Go(func() {
		for began := time.Now(); ; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(progressInterval):
				u.logger.With(u.indexProgress(ctx)...).Info(message, "step", name, "elapsed", time.Since(began).Round(time.Second))
			}
		}
	})
	if err := do(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

const indexProgressSQL = `-- migrations.indexProgress
select format('%s/%s', p.partitions_done, p.partitions_total), format('%s/%s', p.blocks_done, p.blocks_total)
from pg_catalog.pg_stat_progress_create_index p
where p.datname = current_database() and p.relid = to_regclass('leat.events')`

// indexProgress returns log attributes for an index that is being built on the log, if any.
func (u *upgrade) indexProgress(ctx context.Context) []any {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // time out, because the upgrade may be using the pool's only connection
	defer cancel()
	var partitions, blocks string
	if u.pool.QueryRow(ctx, indexProgressSQL).Scan(&partitions, &blocks) != nil {
		return nil
	}
	return []any{"partitions", partitions, "blocks", blocks}
}
