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
	"leat/eventstore/archive/internal/storage"
)

// Follower archives a log continuously, as leat serve --archive does. The Followers of several brokers take turns by the
// archive's lock. Unlike Write, a run reads and writes only what is new. A Follower is not safe for concurrent use.
type Follower struct {
	pool   *pgxpool.Pool
	source ErasingSource
	dir    storage.Store

	manifest Manifest // as the last run has left it
	sound    bool     // that run has succeeded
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

const enrollSQL = `-- archive.enroll
with other as (delete from leat.archiver a where a.location <> $1 returning a.location)
insert into leat.archiver (location, every)
select $1, $2 from (select count(*) from other) deleted
on conflict (singleton) do update set every = excluded.every`

// Follow makes the archive at a location the one that retention waits for, on all brokers of the database. The location is a
// result of Locate. interval is how long an event may wait for its file.
func Follow(ctx context.Context, pool *pgxpool.Pool, source ErasingSource, location string, interval time.Duration) (*Follower, error) {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return nil, err
	}
	if _, err := pool.Exec(ctx, enrollSQL, location, interval); err != nil {
		return nil, fmt.Errorf("begin to archive to %s: %w", location, eventstore.FromPg(err))
	}
	return &Follower{pool: pool, source: source, dir: dir}, nil
}

const unfollowSQL = `-- archive.unfollow
with stopped as (delete from leat.archiver), abandoned as (delete from leat.archive_erasures returning id)
select count(*) from abandoned`

// Unfollow ends continuous archiving, so that retention no longer waits. It returns how many erasures have not reached the archive.
func Unfollow(ctx context.Context, pool *pgxpool.Pool) (erasures int, err error) {
	if err := pool.QueryRow(ctx, unfollowSQL).Scan(&erasures); err != nil {
		return 0, fmt.Errorf("stop archiving: %w", eventstore.FromPg(err))
	}
	return erasures, nil
}

const failedSQL = `-- archive.failed
update leat.archiver set failure = $2 where location = $1 and failure <> $2`

// Run archives what is new, and applies the erasures. It does nothing while the archive has another writer.
func (f *Follower) Run(ctx context.Context) error {
	err := f.runLocked(ctx, f.dir.With(ctx))
	if err == nil || errors.Is(err, storage.ErrLocked) {
		return nil
	}
	f.manifest, f.sound = Manifest{}, false
	if ctx.Err() == nil {
		_, _ = f.pool.Exec(ctx, failedSQL, f.dir.String(), err.Error()) // the caller reports the error in any case
	}
	return fmt.Errorf("archive to %s: %w", f.dir, err)
}

// progress is the row of leat.archiver.
type progress struct {
	archivedTo, erasedTo eventstore.Position
	unfinished           bool
}

const beginRunSQL = `-- archive.beginRun
update leat.archiver a set unfinished = true
from leat.archiver earlier
where a.location = $1
returning a.archived_to, a.erased_to, earlier.unfinished`

// advanceSQL stops before the first erasure that the files lack, which follows $4. Retention must keep that event: only it
// stops brokers from serving the erased content from the archive.
const advanceSQL = `-- archive.advance
update leat.archiver
set archived_to = greatest(archived_to, least($2, (select min(e.position) - 1 from leat_core.rare_log('{message.erased}', $4) e where e.position > $4))),
    files = $3
where location = $1`

const finishRunSQL = `-- archive.finishRun
with done as (delete from leat.archive_erasures where id = any ($5))
update leat.archiver
set archived_to = greatest(archived_to, $2), files = $3, erased_to = $4, unfinished = false, failure = ''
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
	var before progress
	err = f.pool.QueryRow(ctx, beginRunSQL, dir.String()).Scan(&before.archivedTo, &before.erasedTo, &before.unfinished)
	if errors.Is(err, pgx.ErrNoRows) { // a broker with another setting has started meanwhile
		return nil
	} else if err != nil {
		return eventstore.FromPg(err)
	}
	requests, err := f.requests(ctx)
	if err != nil {
		return err
	}
	if err := f.resume(ctx, dir, before, len(requests) > 0); err != nil {
		return err
	}
	m := &f.manifest
	done, err := m.eraseRequested(ctx, f.source, dir, requests)
	if err != nil {
		return err
	}
	_, err = m.write(ctx, f.source, dir, "", func(to, _ eventstore.Position) {
		_, _ = f.pool.Exec(ctx, advanceSQL, dir.String(), to, len(m.Files), m.Erased) // lets retention go on during a long run
	})
	if err != nil {
		return err
	}
	_, err = f.pool.Exec(ctx, finishRunSQL, dir.String(), m.last(), len(m.Files), m.Erased, done)
	f.sound = err == nil
	return eventstore.FromPg(err)
}

// resume reads what has changed in the manifest, and notes the files that the log may not know. It lists the archive only
// if a run may have left files behind, or before an erasure, which must not miss any.
func (f *Follower) resume(ctx context.Context, dir storage.Store, before progress, erasing bool) (err error) {
	if f.manifest, err = f.manifest.refresh(dir); err != nil {
		return err
	}
	m := &f.manifest
	if m.last() < before.archivedTo {
		return fmt.Errorf("the archive ends at position %d, but it had reached %d: restore its files, give all brokers the same directory, "+
			"or archive to another place", m.last(), before.archivedTo)
	}
	if m.folds = true; !f.sound || before.unfinished || erasing {
		err = m.sweep(dir)
	} else {
		err = m.claim(dir, false)
	}
	for i := 0; err == nil && i < len(m.Files); i++ {
		if file := &m.Files[i]; file.To > before.archivedTo || file.Erased > 0 && file.Erased >= before.erasedTo {
			if err = note(ctx, f.source, file); left(err) {
				err = nil
			}
		}
	}
	return err
}
