package archive

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
)

// Follower archives a log continuously, as leat serve --archive does. The Followers of several brokers take turns by the
// archive's lock. Unlike Write, a run reads and writes only what is new. Only Check and Merge are safe for concurrent use.
type Follower struct {
	pool             *pgxpool.Pool
	source           ErasingSource
	dir              storage.Store
	interval         time.Duration
	previousLocation string // the previous location, which the database keeps until a run finds the archive in dir

	reader           *lookup.Reader  // has the manifest for the checks and for the broker's lookups
	manifest         layout.Manifest // the manifest after the last run
	lastRunSucceeded bool            // the last run succeeded
	guard            ownerGuard
	checker          integrityChecker
	merger           merger
}

// Locate returns the normal form of an archive's location. It checks the settings of a bucket, but makes no request.
func Locate(location string) (string, error) {
	dir, err := storage.At(context.Background(), location)
	if err != nil {
		return "", err
	} else if dir.Leased() {
		return dir.String(), nil
	}
	return filepath.Abs(dir.String())
}

// registerLocationSQL registers the archive's location. It replaces a non-empty archive only if $3 is true, and otherwise returns
// that archive's location.
const registerLocationSQL = `-- archive.registerLocation
with stays as (select a.location from leat.archiver a where a.location <> $1 and a.archived_to > 0 and not $3),
other as (delete from leat.archiver a where a.location <> $1 and not exists (select from stays) returning a.location),
enrolled as (
    insert into leat.archiver (location, every)
    select $1, $2 from (select count(*) from other) deleted where not exists (select from stays)
    on conflict (singleton) do update set every = excluded.every, checked_to = 0, checked_kept = '{}'
)
select coalesce((select s.location from stays s), '')`

// Follow registers a location as the continuous archive, for which retention waits on all brokers. The location must
// come from Locate. interval is the longest that an event may stay unarchived. If the log already has an archive
// elsewhere, that one stays registered until a Run finds it at the new location. Call Unfollow first to start a new
// archive.
func Follow(ctx context.Context, pool *pgxpool.Pool, source ErasingSource, location string, interval time.Duration) (*Follower, error) {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return nil, err
	}
	f := &Follower{pool: pool, source: source, dir: dir, interval: interval, guard: ownerGuard{source: source, identity: new(Database)}}
	f.checker.guard.source = source
	f.ShareManifest(&Reader{lookup.NewReader(dir, false), dir})
	if err := pool.QueryRow(ctx, registerLocationSQL, location, interval, false).Scan(&f.previousLocation); err != nil {
		return nil, fmt.Errorf("begin to archive to %s: %w", location, eventstore.FromPg(err))
	}
	return f, nil
}

// ShareManifest lets the Follower and a reader of the same archive keep one copy of the manifest. Call it before the first Run.
func (f *Follower) ShareManifest(r *Reader) {
	f.reader = r.reader
	f.reader.KeepSpare()
}

const stopArchivingSQL = `-- archive.stopArchiving
with stopped as (delete from leat.archiver), abandoned as (delete from leat.archive_erasures returning id)
select count(*) from abandoned`

// Unfollow ends continuous archiving, so that retention no longer waits. It returns how many erasures have not reached the archive.
func Unfollow(ctx context.Context, pool *pgxpool.Pool) (erasures int, err error) {
	if err := pool.QueryRow(ctx, stopArchivingSQL).Scan(&erasures); err != nil {
		return 0, fmt.Errorf("stop archiving: %w", eventstore.FromPg(err))
	}
	return erasures, nil
}

const recordFailureSQL = `-- archive.recordFailure
update leat.archiver set failure = $2 where location = $1 and failure <> $2`

// Run repairs damaged files, archives what is new, applies the erasures, and checks the files for which retention waits. It
// does nothing while the archive has another writer, and fails if it belongs to another database.
func (f *Follower) Run(ctx context.Context) error {
	f.merger.turn.Lock()
	defer f.merger.turn.Unlock()
	dir := f.dir.With(ctx)
	err := f.checkOwnerAndRegister(ctx, dir)
	if err == nil {
		err = f.runLocked(ctx, dir)
	}
	if errors.Is(err, storage.ErrLocked) {
		return nil
	} else if err == nil {
		_, err = f.runDueChecks(ctx, false)
		return err
	}
	f.manifest.Forget()
	f.lastRunSucceeded = false
	f.guard.matchedFingerprint = domain.Digest{}
	location := dir.String()
	failure := err.Error()
	err = fmt.Errorf("archive to %s: %w", dir, err)
	if f.previousLocation != "" {
		location = f.previousLocation
		failure = err.Error()
	}
	if ctx.Err() == nil {
		_, _ = f.pool.Exec(ctx, recordFailureSQL, location, failure) // the caller reports the error in any case
	}
	return err
}

// archiverProgress is the row of leat.archiver.
type archiverProgress struct {
	archivedTo, erasedTo domain.Position
	runUnfinished        bool
	damagedFiles         []string
}

const beginRunSQL = `-- archive.beginRun
update leat.archiver a set unfinished = true
from leat.archiver earlier
where a.location = $1
returning a.archived_to, a.erased_to, earlier.unfinished, a.damaged`

const deleteErasureRequestsSQL = `-- archive.deleteErasureRequests
delete from leat.archive_erasures where id = any ($1)`

const finishRunSQL = `-- archive.finishRun
update leat.archiver
set archived_to = greatest(archived_to, $2), files = $3, erased_to = $4, held_at = null, unfinished = false, failure = ''
where location = $1`

func (f *Follower) runLocked(ctx context.Context, dir storage.Store) (err error) {
	if err := storage.Share(dir); err != nil {
		return err
	}
	unlock, err := dir.Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	var before archiverProgress
	err = f.pool.QueryRow(ctx, beginRunSQL, dir.String()).Scan(&before.archivedTo, &before.erasedTo, &before.runUnfinished, &before.damagedFiles)
	if errors.Is(err, pgx.ErrNoRows) { // a broker with a different --archive setting has started meanwhile
		return nil
	} else if err != nil {
		return eventstore.FromPg(err)
	}
	requests, err := f.loadErasureRequests(ctx)
	if err != nil {
		return err
	}
	found, err := f.reconcileManifest(ctx, dir, before, len(requests) > 0)
	if err == nil {
		err = f.adoptNightlyArchive(ctx, dir)
	}
	if err == nil {
		_, err = f.repair(ctx, dir, append(before.damagedFiles, found.Incomplete...))
	}
	if err != nil {
		return err
	}
	m := &f.manifest
	progress := &runProgress{follower: f, dir: dir, recovering: (before.runUnfinished || !f.lastRunSucceeded) && found.Spared == nil}
	done, err := f.eraseAndArchive(ctx, dir, requests, progress)
	for repaired := true; repaired && len(layout.Blamed(err)) > 0; {
		failure := f.reloadManifest(dir)
		if failure == nil {
			repaired, failure = f.repair(ctx, dir, layout.Blamed(err))
		}
		if failure == nil && len(requests) > 0 { // their plans and their damage date from before the repair
			requests, failure = f.loadErasureRequests(ctx)
		}
		if failure != nil {
			return errors.Join(err, failure)
		} else if repaired {
			done, err = f.eraseAndArchive(ctx, dir, requests, progress)
		}
	}
	if err != nil { // an erasure that fails does not stop archiving, or the other erasures
		if f.reloadManifest(dir) != nil || writer.CatchUp(ctx, m, f.source, dir, func(_, _ domain.Position) { progress.record(ctx) }) != nil {
			return err
		}
	}
	if len(done) > 0 && found.Spared == nil {
		if _, failure := f.pool.Exec(ctx, deleteErasureRequestsSQL, done); failure != nil {
			return errors.Join(err, eventstore.FromPg(failure))
		}
	}
	if err = errors.Join(err, found.Spared); err != nil {
		return err
	}
	_, err = f.pool.Exec(ctx, finishRunSQL, dir.String(), m.Last(), len(m.Files), m.Erased)
	f.lastRunSucceeded = err == nil
	f.guard.matchedFingerprint = m.Fingerprint()
	f.planMerges()
	return eventstore.FromPg(err)
}

// eraseAndArchive carries out the erasures, and archives new events. It returns the completed erasure requests even if it also
// returns an error.
func (f *Follower) eraseAndArchive(ctx context.Context, dir storage.Store, requests []*erase.Request, progress *runProgress) (done []int64, err error) {
	goal := writer.Goal{
		GoesOn:    func() bool { return progress.goesOn(ctx) },
		AfterFile: func() error { return progress.afterFile(ctx) },
	}
	if done, err = progress.applyRequests(ctx, requests); err != nil {
		return done, err
	}
	if _, err = archiveLogWhile(ctx, &f.manifest, f.source, dir, "", goal, func(_, _ domain.Position) {}); err != nil {
		return nil, err // report no request as done: its erasures may not have reached the files yet
	}
	return done, nil
}

// refreshManifest reads what has changed in the manifest. The first time, it begins with the reader's entries.
func (f *Follower) refreshManifest(ctx context.Context, dir storage.Store) error {
	if f.manifest.Format == "" {
		l, err := f.reader.Listing(ctx)
		if err != nil {
			return err
		}
		f.manifest = l.Manifest()
	}
	m, err := f.manifest.Refresh(dir)
	if err == nil {
		f.manifest = m
	}
	return err
}

// reloadManifest drops the changes of the manifest that a failed step has not saved.
func (f *Follower) reloadManifest(dir storage.Store) error {
	f.manifest.Forget()
	m, err := f.manifest.Refresh(dir)
	if err != nil {
		return err
	} else if m.Version != f.manifest.Version { // another writer has taken over the manifest
		return fmt.Errorf("%s %w", dir.Path(layout.ManifestName), storage.ErrChanged)
	}
	m.Writer = f.manifest.Writer
	m.Folds = true
	f.manifest = m
	return nil
}

// repair recreates the damaged files among suspects from the log, and records those that it cannot repair.
func (f *Follower) repair(ctx context.Context, dir storage.Store, suspects []string) (repaired bool, err error) {
	if len(suspects) == 0 {
		return false, nil
	}
	before := f.manifest.Fingerprint()
	lost, err := writer.Repair(ctx, &f.manifest, f.source, dir, suspects)
	if err != nil {
		return false, err
	}
	return f.manifest.Fingerprint() != before, f.recordDamagedFiles(ctx, suspects, layout.Blamed(lost.Err()))
}

// reconcileManifest reloads the changed parts of the manifest, and records in the log any files that it may not know about. It
// lists the archive only if a run may have left stray files, or before an erasure, which must not miss any.
func (f *Follower) reconcileManifest(ctx context.Context, dir storage.Store, before archiverProgress, erasing bool) (found writer.Swept, err error) {
	if err := f.refreshManifest(ctx, dir); err != nil {
		return found, err
	}
	m := &f.manifest
	if err := layout.CheckEnd(m.Last(), before.archivedTo); err != nil {
		return found, err
	}
	if err := f.guard.claimOwnership(ctx, dir, m); err != nil {
		return found, err
	}
	m.Folds = true
	if !f.lastRunSucceeded || before.runUnfinished || erasing {
		found, err = writer.Sweep(ctx, m, f.source, dir)
	} else {
		err = m.Fence(dir, false)
	}
	for i := 0; err == nil && i < len(m.Files); i++ {
		if file := &m.Files[i]; file.To > before.archivedTo || file.Erased > 0 && file.Erased >= before.erasedTo {
			if err = writer.Note(ctx, f.source, file); writer.IsDropped(err) {
				err = nil
			}
		}
	}
	return found, err
}

const erasureRequestsSQL = `-- archive.erasureRequests
select x.id, x.selection, x.last_position, x.actor, x.reason, leat_core.erasure_is_due(x.due_at), x.due_at, x.selected, x.residues, x.searched_to
from leat.archive_erasures x
order by x.id`

const saveErasureRequestSQL = `-- archive.saveErasureRequest
update leat.archive_erasures set selected = array(select distinct unnest(selected || $2::bigint[])), residues = $3, searched_to = $4 where id = $1`

func (f *Follower) loadErasureRequests(ctx context.Context) ([]*erase.Request, error) {
	rows, _ := f.pool.Query(ctx, erasureRequestsSQL)
	requests, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[erase.Request])
	for _, r := range requests {
		r.Save = func(ctx context.Context, selected []domain.MessageID) error {
			_, err := f.pool.Exec(ctx, saveErasureRequestSQL, r.ID, selected, r.Residues, r.SearchedTo)
			return eventstore.FromPg(err)
		}
	}
	return requests, eventstore.FromPg(err)
}
