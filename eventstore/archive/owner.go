package archive

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// An archive belongs to the database whose log continues it. A copy of that database starts with the same log, followed
// by a log.restored event that the archive lacks. Once the copy has taken over and archived that event, the original's
// log no longer continues the archive. So the archive needs no record of its owner.

var errCopy = errors.New("this database is a copy of the one that writes the archive, and only reads it: " +
	"if it replaces the original, run leat archive --takeover; otherwise start its brokers with another --archive, or with --archive off")

const ownerSQL = `-- archive.owner
select a.location,
       a.archived_to,
       coalesce(h.copied > greatest(a.owned_since, a.archived_to), false),
       coalesce(h.copied, 0),
       coalesce(h.restored, 0)
from leat.archiver a left join leat.home h on true`

const ownSQL = `-- archive.own
update leat.archiver set needs_takeover = $2, owned_since = case when $2 then owned_since else greatest(owned_since, $3) end
where location = $1 and owned_since < $3`

// owner is the database's state that determines whether it owns the archive.
type owner struct {
	location         string
	archivedTo       eventstore.Position
	doubtful         bool // the database is a copy, and the event that records the copying may not be archived
	copied, restored eventstore.Position
}

// admit returns an error unless this database may write to the archive. It writes nothing there, not even a lock.
func (f *Follower) admit(ctx context.Context, dir storage.Store) error {
	var o owner
	err := f.pool.QueryRow(ctx, ownerSQL).Scan(&o.location, &o.archivedTo, &o.doubtful, &o.copied, &o.restored)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	} else if err != nil {
		return eventstore.FromPg(err)
	}
	moving := o.location == f.former
	if !moving && (o.location != dir.String() || !o.doubtful) {
		f.former = ""
		return nil
	}
	m, err := readManifest(dir)
	if err != nil {
		return err
	}
	switch {
	case len(m.Files) > 0:
		if _, err := verifyPage(ctx, f.source, m.end()); err != nil {
			return fmt.Errorf("the log does not continue this archive, so correct --archive or choose a new location: %w", err)
		}
	case !moving && o.archivedTo > 0:
		return m.checkEnd(o.archivedTo)
	case moving && o.restored <= o.archivedTo: // refuse an empty new location, unless the log was restored since it was last archived
		return fmt.Errorf("there is no archive here, and the log already has one in %s: correct --archive, copy the archive here, "+
			"or start a broker once with --archive off to give up the former one", f.former)
	}
	if moving {
		if _, err := f.pool.Exec(ctx, enrollSQL, dir.String(), f.interval, true); err != nil {
			return eventstore.FromPg(err)
		}
		f.former = ""
	}
	foreign := len(m.Files) > 0 && m.last() < o.copied
	if _, err := f.pool.Exec(ctx, ownSQL, dir.String(), foreign, o.copied); err != nil || !foreign {
		return eventstore.FromPg(err)
	}
	return errCopy
}

// checkEnd returns an error if the archive has lost files at its end.
func (m *Manifest) checkEnd(reached eventstore.Position) error {
	if m.last() >= reached {
		return nil
	}
	return fmt.Errorf("the archive ends at position %d, but it had reached %d: restore its files and its newest %s, give all brokers "+
		"the same directory, or begin a new archive after a start with --archive off", m.last(), reached, manifestName)
}

// guardedSource is a Source that can tell which archives its database must not write to.
type guardedSource interface {
	// MayWrite returns an error if the database is a copy, and the archive at a location is that of the original.
	MayWrite(ctx context.Context, location string) error
}

func mayWrite(ctx context.Context, from Source, location string) error {
	guarded, ok := from.(guardedSource)
	if !ok {
		return nil
	}
	location, err := Locate(location)
	if err != nil {
		return err
	}
	return guarded.MayWrite(ctx, location)
}
