package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// Database tells a database apart from its restored dumps and branches, which have the same log.
type Database struct {
	ID          string              // "" if the broker is too old to tell
	Forked      eventstore.Position // for a copy that has not taken over, the position at which it began; otherwise 0
	TakenOverAt time.Time           // zero if no operator has declared that it replaces its original
	Now         time.Time           // by the database's clock
}

// identified is a Source that knows its database. Other Sources are not checked against an archive's owner.
type identified interface {
	Database(ctx context.Context) (Database, error)
}

// owner is the manifest's record of the database that may write to the archive. Earlier releases ignore it, and drop it
// when they save the manifest.
type owner struct {
	Database string              `json:"database"`
	Since    time.Time           `json:"since"`             // only a later takeover changes the owner
	TakenAt  eventstore.Position `json:"takenAt,omitempty"` // where the archive ended at the takeover, if there was one
}

var errForeign = errors.New("belongs to another database")

// foreign returns the refusal to write to an archive, with the operator's options.
func foreign(dir storage.Store, why, takeover string) error {
	return fmt.Errorf("%s %w: %s. Archive to a new location, or %s. To erase in this log what the archive records as erased, "+
		"run leat erase --archive %[1]s, first with --dry-run", dir, errForeign, why, takeover)
}

// guard decides whether a database may write to an archive. The manifest has to name the database as its owner. A
// block-level clone has the ID of its original, so the log also has to agree with the files.
type guard struct {
	from    Source
	db      *Database // nil if the source does not know it
	erasing bool      // admit a closed archive too
	force   bool      // take the archive over

	agreed string // digest of the last manifest that agreed with the log
	closed bool   // the log cannot continue that manifest
}

// admit returns the archive's owner from now on, or an error unless that is the guard's database. It writes nothing.
func (g *guard) admit(ctx context.Context, dir storage.Store, m *Manifest) (owner, error) {
	if source, ok := g.from.(identified); ok && g.db == nil {
		db, err := source.Database(ctx)
		if err != nil {
			return m.owner, fmt.Errorf("ask which database this is: %w", err)
		}
		g.db = &db
	}
	next := m.owner
	switch db := g.db; {
	case db == nil && !g.erasing:
		return next, nil
	case db == nil, db.ID != "" && db.ID == next.Database && !g.force && !db.TakenOverAt.After(next.Since):
	case g.force && db.ID == "":
		return next, errors.New("the broker is too old to own an archive: upgrade it")
	case g.force, db.TakenOverAt.After(next.Since):
		next = owner{db.ID, db.Now.UTC(), m.last()}
	case len(m.Files) == 0, next.Database == "" && m.last() >= db.Forked:
		next = owner{Database: db.ID, Since: db.Now.UTC()}
	case db.Forked > 0:
		return next, foreign(dir, "this one is a copy, and only reads it", "run leat archive --takeover if this database replaces the original")
	default:
		return next, foreign(dir, "it is the archive of another log, or of another copy of this log", "take it over with leat archive --takeover --to "+dir.String())
	}
	if next.Database == "" {
		next = owner{}
	}
	return next, g.compare(ctx, dir, m, g.db == nil || g.db.ID == "" || next.TakenAt == m.last())
}

// claim is admit for the holder of the archive's lock. It records a new owner in the manifest.
func (g *guard) claim(ctx context.Context, dir storage.Store, m *Manifest) error {
	next, err := g.admit(ctx, dir, m)
	if err != nil || next == m.owner {
		return err
	}
	if m.owner = next; len(m.Files) == 0 { // the sweep saves the first manifest, once it knows that none is missing
		return nil
	}
	return m.saveEnd(dir)
}

// compare returns an error if the archive has events or erasures that the log lacks. confirmed means that an operator has
// accepted such events, so that an erasure may rewrite their files.
func (g *guard) compare(ctx context.Context, dir storage.Store, m *Manifest, confirmed bool) error {
	if len(m.Files) == 0 || g.agreed == m.digest() {
		return nil
	}
	page, err := g.from.Verify(ctx, m.end())
	diverged := err == nil && len(page.Faults) > 0 && page.Faults[0].From <= m.last()
	if g.closed = err != nil || len(page.Faults) > 0; err != nil && g.erasing { // retention may have overtaken the archive
		if dropped, _ := lastDropped(ctx, g.from); dropped > m.last() {
			err = nil
		}
	}
	w := m.session(g.from, dir)
	defer w.close()
	switch {
	case err != nil:
	case g.erasing && g.closed:
		err = w.checkSameLog(ctx)
	case !g.erasing && !diverged && slices.ContainsFunc(m.Files, func(f File) bool { return f.Receipt != "" }):
		err = w.checkErasures(ctx)
	}
	if err == nil && diverged && (!g.erasing || !confirmed) {
		err = foreign(dir, "the log does not continue this archive, which has events of another log, of a clone, or from before a restore",
			"run leat archive --takeover --to "+dir.String()+" if you only want to erase in it")
	}
	if err == nil {
		g.agreed = m.digest()
	}
	return err
}

// checkErasures returns an error if files have lost messages that are intact in the log, which is then their only copy.
// Only an erasure with receipts can do that without adding its own events to the archive.
func (w *session) checkErasures(ctx context.Context) error {
	log, ok := w.from.(publishedSource)
	if !ok {
		return nil
	}
	erased := newErased()
	if _, err := w.readIntact(ctx, erased.read); err != nil { // retention does not trust a damaged file anyway
		return err
	}
	found, err := erased.revivedIn(ctx, log)
	if err == nil && found.Intact > 0 {
		err = foreign(w.dir, fmt.Sprintf("it has erased %d messages there that this log still has", found.Intact), "erase them here too")
	}
	return err
}

// TakeOver makes the source's database the owner of one archive of its log, which the former owner loses. If the archive
// has events that the log lacks, the database can then erase in it, but not append to it.
func TakeOver(ctx context.Context, from Source, location string) error {
	dir, err := storage.At(ctx, location)
	if err == nil {
		err = checkFilled(dir)
	}
	if err != nil {
		return err
	}
	g := &guard{from: from, erasing: true, force: true}
	return g.edit(ctx, location, func(storage.Store, *Manifest) error { return nil })
}
