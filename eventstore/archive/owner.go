package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
)

// Database tells a database apart from its restored dumps and branches, which have the same log.
type Database struct {
	ID          string
	Forked      domain.Position // for a copy that has not taken over, the position at which it began; otherwise 0
	TakenOverAt time.Time       // zero if no operator has declared that it replaces its original
	Now         time.Time       // by the database's clock
}

// identifiedSource is a Source that knows its database. Other Sources are not checked against an archive's owner.
type identifiedSource interface {
	Database(ctx context.Context) (Database, error)
}

var errOtherOwner = errors.New("belongs to another database")

// foreignArchiveError returns the refusal to write to an archive, with the operator's options.
func foreignArchiveError(dir storage.Store, why, takeover string) error {
	return fmt.Errorf("%s %w: %s. Archive to a new location, or %s. To erase in this log what the archive records as erased, "+
		"run leat erase --archive %[1]s, first with --dry-run", dir, errOtherOwner, why, takeover)
}

// ownerGuard decides whether a database may write to an archive. The manifest has to name the database as its owner. A
// block-level clone has the ID of its original, so the log also has to agree with the files.
type ownerGuard struct {
	source        Source
	identity      *Database // nil if the source does not know it
	allowClosed   bool      // admit a closed archive too
	mustExist     bool      // do not create an archive
	forceTakeover bool      // take the archive over

	matchedFingerprint domain.Digest // of the last manifest that agreed with the log
	archiveClosed      bool          // the log cannot continue that manifest
	sparedFile         bool          // the sweep has kept an unlisted file, which erasures do not reach
}

// checkOwnership returns the archive's owner from now on, or an error unless that is the guard's database. It writes nothing.
func (g *ownerGuard) checkOwnership(ctx context.Context, dir storage.Store, m *layout.Manifest) (layout.Owner, error) {
	if source, ok := g.source.(identifiedSource); ok && g.identity == nil {
		db, err := source.Database(ctx)
		if err != nil {
			return m.Owner, fmt.Errorf("ask which database this is: %w", err)
		}
		g.identity = &db
	}
	next := m.Owner
	switch db := g.identity; {
	case db == nil && !g.allowClosed:
		return next, nil
	case db == nil, db.ID == next.Database && !g.forceTakeover && !db.TakenOverAt.After(next.Since):
	case g.forceTakeover, db.TakenOverAt.After(next.Since):
		next = layout.Owner{Database: db.ID, Since: db.Now.UTC(), TakenAt: m.Last()}
	case len(m.Files) == 0, next.Database == "" && m.Last() >= db.Forked:
		next = layout.Owner{Database: db.ID, Since: db.Now.UTC()}
	case db.Forked > 0:
		return next, foreignArchiveError(dir, "this one is a copy, and only reads it", "run leat archive --takeover if this database replaces the original")
	default:
		return next, foreignArchiveError(dir, "it is the archive of another log, or of another copy of this log", "take it over with leat archive --takeover --to "+dir.String())
	}
	return next, g.checkLogCoversArchive(ctx, dir, m.Stored(), g.identity == nil || next.TakenAt == m.Last())
}

// claimOwnership is checkOwnership for the holder of the archive's lock. It records a new owner in the manifest.
func (g *ownerGuard) claimOwnership(ctx context.Context, dir storage.Store, m *layout.Manifest) error {
	next, err := g.checkOwnership(ctx, dir, m)
	if err != nil || next == m.Owner {
		return err
	}
	m.Owner = next
	if len(m.Files) == 0 { // the sweep saves the first manifest, once it knows that none is missing
		return nil
	}
	return m.SaveEnd(dir)
}

// checkLogCoversArchive returns an error if the archive has events or erasures that the log lacks. confirmed means that an operator has
// accepted such events, so that an erasure may rewrite their files.
func (g *ownerGuard) checkLogCoversArchive(ctx context.Context, dir storage.Store, l *layout.Listing, confirmed bool) error {
	end := l.End()
	if end.To == 0 || g.matchedFingerprint == l.Fingerprint() {
		return nil
	}
	page, _, err := writer.NextPage(ctx, g.source, end)
	diverged := err == nil && len(page.Faults) > 0 && page.Faults[0].From <= end.To
	g.archiveClosed = err != nil || len(page.Faults) > 0
	if err != nil && g.allowClosed { // retention may have overtaken the archive
		if dropped, _ := writer.LastDropped(ctx, g.source); dropped > end.To {
			err = nil
		}
	}
	inSession := func(check func(context.Context, *erase.Session) error) error {
		w := erase.Locked(new(l.Manifest()), g.source, dir) // copies all entries, which the usual case does without
		defer w.Close()
		return check(ctx, w)
	}
	switch {
	case err != nil:
	case g.allowClosed && g.archiveClosed:
		err = inSession(checkSameLog)
	case !g.allowClosed && !diverged && l.HasReceipts():
		err = inSession(checkNoUndoneErasures)
	}
	if err == nil && diverged && (!g.allowClosed || !confirmed) {
		err = foreignArchiveError(dir, "the log does not continue this archive, which has events of another log, of a clone, or from before a restore",
			"run leat archive --takeover --to "+dir.String()+" if you only want to erase in it")
	}
	if err == nil {
		g.matchedFingerprint = l.Fingerprint()
	}
	return err
}

// checkNoUndoneErasures returns an error if files have lost messages that are intact in the log, which is then their only copy.
// Only an erasure with receipts can do that without adding its own events to the archive.
func checkNoUndoneErasures(ctx context.Context, w *erase.Session) error {
	log, ok := w.From.(messageLookup)
	if !ok {
		return nil
	}
	erased := erase.NewErased()
	if _, err := w.ReadIntact(ctx, func(s *Snapshot) error { return erase.Collect(erased, s) }); err != nil { // retention does not trust a damaged file anyway
		return err
	}
	found, err := findUndoneErasures(ctx, erased, log)
	if err == nil && found.Intact > 0 {
		err = foreignArchiveError(w.Dir, fmt.Sprintf("it has erased %d messages there that this log still has", found.Intact), "erase them here too")
	}
	return err
}

// TakeOver makes the source's database the owner of one archive of its log, which the former owner loses. If the archive
// has events that the log lacks, the database can then erase in it, but not append to it.
func TakeOver(ctx context.Context, from Source, location string) error {
	g := &ownerGuard{source: from, allowClosed: true, forceTakeover: true, mustExist: true}
	return g.withLockedArchive(ctx, location, func(storage.Store, *layout.Manifest) error { return nil })
}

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

// recordOwnershipSQL records for the status whether a copy of the database is refused its archive.
const recordOwnershipSQL = `-- archive.recordOwnership
update leat.archiver set needs_takeover = $2, owned_since = case when $2 then owned_since else greatest(owned_since, $3) end
where location = $1 and owned_since < $3`

// checkOwnerAndRegister returns an error unless this database may write to the archive, and registers a new location. It writes nothing
// there, not even a lock.
func (f *Follower) checkOwnerAndRegister(ctx context.Context, dir storage.Store) error {
	var (
		location                     string
		archivedTo, restored, copied domain.Position
	)
	db := f.guard.identity
	err := f.pool.QueryRow(ctx, ownerSQL).Scan(&location, &archivedTo, &restored, &copied, &db.ID, &db.Forked, &db.TakenOverAt, &db.Now)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return eventstore.FromPg(err)
	}
	moving := f.previousLocation != "" && location == f.previousLocation
	if !moving && location != dir.String() { // a broker with a different --archive setting has started meanwhile
		f.previousLocation = ""
		return nil
	}
	if err := f.refreshManifest(ctx, dir); err != nil {
		return err
	}
	if !moving {
		f.previousLocation = ""
		err = layout.CheckEnd(f.manifest.Last(), archivedTo)
	} else if len(f.manifest.Files) == 0 && restored <= archivedTo && !f.formerArchiveTakenOver(ctx) { // probably a mistyped location
		err = fmt.Errorf("there is no archive here, and the log already has one in %s: correct --archive, copy the archive here, "+
			"or start a broker once with --archive off to give up the former one", f.previousLocation)
	}
	if err == nil {
		_, err = f.guard.checkOwnership(ctx, dir, &f.manifest)
	}
	waits := db.Forked > 0 && errors.Is(err, errOtherOwner)
	if err != nil && !waits {
		return err
	}
	if moving {
		if _, err := f.pool.Exec(ctx, registerLocationSQL, dir.String(), f.interval, true); err != nil {
			return eventstore.FromPg(err)
		}
		f.previousLocation = ""
	}
	_, failure := f.pool.Exec(ctx, recordOwnershipSQL, dir.String(), waits, copied)
	return errors.Join(err, eventstore.FromPg(failure))
}

// formerArchiveTakenOver reports whether another database has written to the former archive, so that this one needs a new location.
func (f *Follower) formerArchiveTakenOver(ctx context.Context) bool {
	var m layout.Manifest
	dir, err := storage.At(ctx, f.previousLocation)
	if err == nil {
		m, err = layout.ReadManifest(dir)
	}
	if err == nil {
		_, err = f.guard.checkOwnership(ctx, dir, &m)
	}
	return errors.Is(err, errOtherOwner)
}

// checkWritable checks that the guard admits its database, and that the archive is writable. It reports whether the archive is closed.
func (g *ownerGuard) checkWritable(ctx context.Context, dir storage.Store, m *layout.Manifest) (closed bool, err error) {
	if _, err := g.checkOwnership(ctx, dir, m); err != nil {
		return false, err
	}
	unlock, err := dir.Lock()
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	const probe = layout.ManifestName + ".probe.tmp"
	if err := cmp.Or(dir.Write(probe, func(*os.File) error { return nil }), dir.Remove(probe)); err != nil {
		return false, fmt.Errorf("write to the archive: %w", err)
	}
	return g.archiveClosed, nil
}

// withLockedArchive locks an archive for writing, and calls change.
func (g *ownerGuard) withLockedArchive(ctx context.Context, location string, change func(dir storage.Store, m *layout.Manifest) error) (err error) {
	var m layout.Manifest
	dir, err := storage.At(ctx, location)
	if err == nil {
		m, err = layout.ReadManifest(dir)
	}
	if err == nil && g.mustExist && len(m.Files) == 0 {
		err = layout.CheckFilled(dir)
	} else if err == nil {
		_, err = g.checkOwnership(ctx, dir, &m) // a database that is refused must not even take the lock
	}
	if err != nil {
		return err
	}
	unlock, err := dir.Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if m, err = m.Refresh(dir); err == nil {
		err = g.claimOwnership(ctx, dir, &m)
	}
	if err != nil {
		return err
	}
	found, err := writer.Sweep(ctx, &m, g.source, dir)
	if err != nil {
		return err
	}
	m.Suspects = found.Incomplete
	g.sparedFile = found.Spared != nil
	return errors.Join(change(dir, &m), found.Spared)
}

// checkSameLog checks that the log and the archive have a channel in common, by comparing declaration timestamps.
// Unlike events and their digests, these survive retention and restores.
func checkSameLog(ctx context.Context, w *erase.Session) error {
	var declared map[int64]bool
	damage, err := w.ReadIntact(ctx, func(s *Snapshot) (err error) {
		declared, err = lookup.Declarations(s, true)
		return err
	})
	if err != nil {
		return err
	}
	if shared, err := sharesChannel(ctx, w.From, declared); shared || err != nil {
		return err
	}
	return cmp.Or(damage, fmt.Errorf("%s is the archive of another log: if its broker is gone, restore it with leat restore, and erase there", w.Dir))
}
