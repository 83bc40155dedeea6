// Package restore fills an empty database from an archive.
package restore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/logrows"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/verify"
	"leat/eventstore/domain"
)

// Config says what to restore.
type Config struct {
	Dir string // a directory, or s3://bucket/prefix
	// Until is the last position to restore, and UntilTime the last moment. The restore ends
	// earlier if that would divide a command. Default: the whole archive.
	Until     domain.Position
	UntilTime time.Time
	// Reseal accepts events that do not match their seals (digests in the log's hash chain). The seals from the first
	// mismatch on are dropped.
	Reseal bool
	// SkipDamaged goes on without the events of damaged files. Their positions become a gap of the log, and the seals from
	// the first damaged file on are dropped.
	SkipDamaged bool
	// PseudonymKey is the key in leat.pseudonym_key of the original database. With it, the restored one still recognizes
	// erased routing keys and producers. Default: a new key.
	PseudonymKey []byte
	// Progress gets the current step, and how much of it is done. Default: none.
	Progress func(step string, done, total int64)
}

// Restored describes a finished restore.
type Restored struct {
	From  domain.Position `json:"from"`
	To    domain.Position `json:"to"`
	At    time.Time       `json:"at"`    // time of the last restored event
	Epoch domain.Position `json:"epoch"` // the new epoch of all streams
	Notes []string        `json:"notes"` // what is missing, or has to be set again
	// The first and last positions of the ranges that the log lacks, because their files were damaged.
	Missing [][2]domain.Position `json:"missing,omitempty"`
}

// Restore fills the log of an empty database from an archive.
type Restore struct {
	config            Config
	dir               storage.Store
	manifest          layout.Manifest
	eventCount        int64
	survey            *logrows.Survey
	guessedChannels   []eventstore.GuessedChannel
	tailSeals         []domain.Seal       // seals whose log.sealed events come after the archive's end
	overriddenFaults  []domain.ChainFault // faults that Verify found, and that Reseal overrides
	verifyResult      verify.Verified
	endsBeforeErasure bool // see verify.UnrecordedError

	damagedFiles     *layout.DamageList
	readableFiles    []layout.File        // the files to load; those with a damaged tree file are marked as having none
	gaps             [][2]domain.Position // the ranges without events, with both ends
	treeFileChannels []*logrows.Channel   // the channels that the tree files name

	pool   *pgxpool.Pool
	result Restored
}

// New verifies an archive, as Verify does. It needs no database.
func New(ctx context.Context, config Config) (r *Restore, err error) {
	if config.Progress == nil {
		config.Progress = func(string, int64, int64) {}
	}
	r = &Restore{config: config}
	if r.dir, r.manifest, r.damagedFiles, err = layout.OpenDamaged(ctx, config.Dir); err != nil {
		return nil, err
	}
	r.result.From = r.manifest.CompleteFrom()
	if config.Until > 0 && config.Until < r.result.From {
		return nil, fmt.Errorf("the archive begins at position %d", r.result.From)
	}
	for _, f := range r.manifest.Files {
		if f.From < 1 || f.To < f.From || f.Seal <= f.To {
			return nil, fmt.Errorf("the manifest has wrong positions for %s", f.Name)
		}
		r.eventCount += f.Events
	}
	if err := r.checkFiles(ctx); err != nil {
		return nil, err
	}
	r.survey, err = logrows.NewSurvey(ctx, r.dir, r.readableFiles, r.result.From, func(done int64) { config.Progress("reading channels", done, r.eventCount) })
	if err != nil {
		return nil, err
	}
	if err := r.survey.IdentifyAll(r.dir, r.readableFiles); err != nil {
		return nil, err
	}
	r.guessedChannels = r.survey.Guess()
	if err := r.verifyFiles(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

// Run restores the log into a migrated database, as its owner, and calls rebuild for the read
// models. After an error or a kill, another Run continues; it may call rebuild again.
func (r *Restore) Run(ctx context.Context, pool *pgxpool.Pool, rebuild func(context.Context) error) (Restored, error) {
	r.pool = pool
	r.dir = r.dir.With(ctx)
	if err := r.runLockedStep(ctx, r.reserveDatabase); err != nil {
		return Restored{}, err
	}
	if err := r.load(ctx); err != nil {
		return Restored{}, fmt.Errorf("load the events: %w", err)
	}
	if err := r.runLockedStep(ctx, r.verifyAndTruncate); err != nil {
		return Restored{}, err
	}
	r.config.Progress("rebuilding", 0, 1)
	if err := rebuild(ctx); err != nil {
		return Restored{}, err
	}
	if err := r.runLockedStep(ctx, r.finish); err != nil {
		return Restored{}, fmt.Errorf("finish the restore: %w", err)
	}
	return r.result, nil
}

// The lock makes a new run wait for a killed run's last transaction. Nothing else uses the database during a restore.
const beginStepSQL = `set local idle_in_transaction_session_timeout = 0; set local lock_timeout = 0; lock table leat.archive_restore in exclusive mode`

func (r *Restore) runLockedStep(ctx context.Context, do func(context.Context, pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, r.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, beginStepSQL); err != nil {
			return err
		}
		return do(ctx, tx)
	})
}

func (r *Restore) notef(format string, args ...any) {
	r.result.Notes = append(r.result.Notes, fmt.Sprintf(format, args...))
}

const restoreStateSQL = `-- archive.restoreState
select coalesce(r.until, $1), coalesce(r.last_position, 0), r.notes from leat.archive_restore r`

const saveRestoreSQL = `-- archive.saveRestore
update leat.archive_restore set until = $1, last_position = $2, notes = $3`

// verifyAndTruncate verifies the loaded events and truncates the log at the restore point, unless an earlier attempt has done so.
func (r *Restore) verifyAndTruncate(ctx context.Context, tx pgx.Tx) error {
	until := "the end"
	earlier := ""
	if r.config.Until > 0 {
		until = r.config.Until.String()
	} else if !r.config.UntilTime.IsZero() {
		until = r.config.UntilTime.UTC().Format(time.RFC3339Nano)
	}
	switch err := tx.QueryRow(ctx, restoreStateSQL, until).Scan(&earlier, &r.result.To, &r.result.Notes); {
	case err != nil:
		return err
	case earlier != until:
		return fmt.Errorf("the unfinished restore in this database goes until %s: ask for the same, or use a new database", earlier)
	case r.result.To > 0:
		return nil
	}
	if _, err := tx.Exec(ctx, `alter table leat.events disable trigger append_only; analyze leat.events`); err != nil {
		return err
	}
	for _, part := range []func(context.Context, pgx.Tx) error{r.loadTree, r.verifyLoadedEvents, r.truncateLog, r.recordBaseState, r.prepareGaps} {
		if err := part(ctx, tx); err != nil {
			return err
		}
	}
	if _, err := tx.Exec(ctx, `alter table leat.events enable trigger append_only`); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, saveRestoreSQL, until, r.result.To, r.result.Notes)
	return err
}

var errNotEmpty = errors.New("the database is not empty: restore into a new database or data folder")

const logIsUnusedSQL = `-- archive.logIsUnused
select leat_core.log_is_unused()`

// CheckEmpty returns an error if a database of any release has events, except those of an unfinished restore, and
// the starts and stops of brokers that have done nothing else. Call it before migrating, so that a mistaken restore upgrades nothing.
func CheckEmpty(ctx context.Context, pool *pgxpool.Pool) error {
	if filled, err := hasRows(ctx, pool, "leat.events"); err != nil || !filled {
		return err
	}
	if unfinished, err := hasRows(ctx, pool, "leat.archive_restore"); err != nil || unfinished {
		return err
	}
	var unused bool
	err := pool.QueryRow(ctx, `select to_regproc('leat_core.log_is_unused') is not null`).Scan(&unused) // earlier releases lack it, and such events
	if err == nil && unused {
		err = pool.QueryRow(ctx, logIsUnusedSQL).Scan(&unused)
	}
	if err != nil || unused {
		return err
	}
	return errNotEmpty
}

// CheckFinished returns an error if the database holds an unfinished restore.
func CheckFinished(ctx context.Context, pool *pgxpool.Pool) error {
	if unfinished, err := hasRows(ctx, pool, "leat.archive_restore"); err != nil || !unfinished {
		return err
	}
	return errors.New("the database holds an unfinished restore: run leat restore again, which continues it")
}

func hasRows(ctx context.Context, pool *pgxpool.Pool, table string) (found bool, err error) {
	if err = pool.QueryRow(ctx, `select to_regclass($1) is not null`, table).Scan(&found); err == nil && found {
		err = pool.QueryRow(ctx, `select exists (select from `+table+`)`).Scan(&found)
	}
	return found, err
}

const finishErasuresSQL = `-- archive.finishErasures
select leat_core.finish_erasures()`

const lastEventTimeSQL = `-- archive.lastEventTime
select max(e.at) from (select e.at from leat.events e where e.position <= $1 order by e.position desc limit 100000) e`

const beginEpochSQL = `-- archive.beginEpoch
select (leat_core.begin_epoch($1, jsonb_strip_nulls(jsonb_build_object('archive', $2::text, 'missing', $3::jsonb))) ->> 'epoch')::bigint`

// unrestoredItemsSQL lists what the restore could not bring back, such as passwords. Each row is a note for the operator, with
// the names that it concerns.
const unrestoredItemsSQL = `-- archive.unrestoredItems
with declared as (
    select distinct on (1) e.data ->> 'schedule' as name, e.kind
    from leat.events e
    join leat.channels c on c.id = e.channel_id and c.deleted_at is null
    where e.kind in ('schedule.declared', 'schedule.deleted') and leat_core.is_rare(e.kind, e.data)
    order by 1, e.position desc
)
select m.note || ': ' || string_agg(m.name, ', ' order by m.name) || '.'
from (
    select 'Set the passwords of these users again', u.name
    from leat.users u
    where u.has_password and not exists (select from leat.passwords p where p.user_name = u.name)
    union all
    select 'These tokens no longer work; create new ones', format('%s of %s', t.id, t.user_name)
    from leat.tokens t
    where t.revoked_at is null and coalesce(t.expires_at, 'infinity') > clock_timestamp()
      and not exists (select from leat.token_secrets s where s.id = t.id)
    union all
    select 'These mirrors resume after leat archive --takeover, and need their credentials in the broker''s environment', m.name from leat.mirrors m
    union all
    select 'These relays need their tables, which are not archived', r.name from leat.relays r where to_regclass(r.source) is null
    union all
    select 'These relays start again at the first row, because their release did not log progress', r.name from leat.relays r where r.cluster = 0
    union all
    select 'Declare these schedules again, because their release did not log the message', d.name
    from declared d
    where d.kind = 'schedule.declared' and not exists (select from leat.schedules s where s.name = d.name)
    union all
    select 'These republishes of an earlier release cannot be listed or resumed', e.position::text
    from leat.events e
    where e.kind = 'republish.started' and leat_core.is_rare(e.kind, e.data) and not exists (select from leat.republishes r where r.id = e.position)
) m (note, name)
group by m.note
order by m.note`

// finish begins a new epoch on the rebuilt read models, and releases the database to brokers.
func (r *Restore) finish(ctx context.Context, tx pgx.Tx) error {
	if err := tx.QueryRow(ctx, lastEventTimeSQL, r.result.To).Scan(&r.result.At); err != nil {
		return err
	}
	r.result.At = r.result.At.UTC()
	missing, err := r.finishGaps(ctx, tx)
	if err != nil {
		return err
	}
	batch := &pgx.Batch{}
	batch.Queue(`select leat_core.restore_log_identity()`)
	batch.Queue(`delete from leat.home`)
	batch.Queue(`select leat_core.notice_restore(true)`) // records the identity of this database
	batch.Queue(beginEpochSQL, r.result.At, r.manifest.Digest(), missing).QueryRow(func(row pgx.Row) error { return row.Scan(&r.result.Epoch) })
	batch.Queue(finishErasuresSQL)
	batch.Queue(unrestoredItemsSQL).Query(func(rows pgx.Rows) (err error) {
		r.result.Notes, err = pgx.AppendRows(r.result.Notes, rows, pgx.RowTo[string])
		return err
	})
	batch.Queue(`delete from leat.archive_restore`)
	return tx.SendBatch(ctx, batch).Close()
}
