package archive

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

const ownerSQL = `-- archive.owner
select a.location,
       a.archived_to,
       coalesce(h.restored, 0),
       coalesce(h.copied, 0),
       coalesce(h.copy_id::text, ''),
       coalesce(case when h.needs_takeover then h.copied end, 0),
       coalesce(h.taken_over_at, '0001-01-01 00:00:00Z'),
       clock_timestamp()
from leat.archiver a left join leat.home h on true`

// ownSQL records for the status whether a copy of the database is refused its archive.
const ownSQL = `-- archive.own
update leat.archiver set needs_takeover = $2, owned_since = case when $2 then owned_since else greatest(owned_since, $3) end
where location = $1 and owned_since < $3`

// admit returns an error unless this database may write to the archive, and registers a new location. It writes nothing
// there, not even a lock.
func (f *Follower) admit(ctx context.Context, dir storage.Store) error {
	var (
		location                     string
		archivedTo, restored, copied eventstore.Position
	)
	db := f.guard.db
	err := f.pool.QueryRow(ctx, ownerSQL).Scan(&location, &archivedTo, &restored, &copied, &db.ID, &db.Forked, &db.TakenOverAt, &db.Now)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return eventstore.FromPg(err)
	}
	moving := f.former != "" && location == f.former
	if !moving && location != dir.String() { // a broker with a different --archive setting has started meanwhile
		f.former = ""
		return nil
	}
	if f.manifest, err = f.manifest.refresh(dir); err != nil {
		return err
	}
	if !moving {
		f.former, err = "", f.manifest.checkEnd(archivedTo)
	} else if len(f.manifest.Files) == 0 && restored <= archivedTo && !f.lostFormer(ctx) { // probably a mistyped location
		err = fmt.Errorf("there is no archive here, and the log already has one in %s: correct --archive, copy the archive here, "+
			"or start a broker once with --archive off to give up the former one", f.former)
	}
	if err == nil {
		_, err = f.guard.admit(ctx, dir, &f.manifest)
	}
	waits := db.Forked > 0 && errors.Is(err, errForeign)
	if err != nil && !waits {
		return err
	}
	if moving {
		if _, err := f.pool.Exec(ctx, enrollSQL, dir.String(), f.interval, true); err != nil {
			return eventstore.FromPg(err)
		}
		f.former = ""
	}
	_, failure := f.pool.Exec(ctx, ownSQL, dir.String(), waits, copied)
	return errors.Join(err, eventstore.FromPg(failure))
}

// lostFormer reports whether another database has written to the former archive, so that this one needs a new location.
func (f *Follower) lostFormer(ctx context.Context) bool {
	var m Manifest
	dir, err := storage.At(ctx, f.former)
	if err == nil {
		m, err = readManifest(dir)
	}
	if err == nil {
		_, err = f.guard.admit(ctx, dir, &m)
	}
	return errors.Is(err, errForeign)
}

// checkEnd returns an error if the archive has lost files at its end.
func (m *Manifest) checkEnd(reached eventstore.Position) error {
	if m.last() >= reached {
		return nil
	}
	return fmt.Errorf("the archive ends at position %d, but it had reached %d: restore its files and its newest %s, give all brokers "+
		"the same directory, or begin a new archive after a start with --archive off", m.last(), reached, manifestName)
}
