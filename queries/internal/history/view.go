package history

import (
	"context"
	"errors"
	"math"

	"leat/eventstore/domain"
)

// Range is a range of positions from low to high, both inclusive.
type Range struct{ Low, High domain.Position }

// Empty reports whether the range has no position.
func (r Range) Empty() bool { return r.Low > r.High }

// ForResponse returns the range in a form that a request can repeat. An empty one ends just before its start, but not at 0,
// which a request takes for no limit.
func (r Range) ForResponse() Range {
	if !r.Empty() {
		return r
	}
	low := max(r.Low, 2)
	return Range{low, low - 1}
}

// Infinity is a sentinel log position, higher than any real one, for an event that has not happened, such as the
// dead-lettering of a live message.
const Infinity = domain.Position(math.MaxInt64)

// View is the history as one attempt at a query sees it, with a fixed boundary between the archive and the database.
type View struct {
	db           *Database       // nil for an archive alone
	boundary     domain.Position // positions before it are read from the archive; 0 unless there are both places
	archived     *Archive        // nil during a query's first attempt, which uses only the database
	needsArchive bool            // the first attempt has asked for the archive
	wantsArchive bool            // the attempt has left out what only the archive has; see optionalArchive
	showsEvents  bool            // see ShowEvents

	deadLettered map[domain.MessageID]bool // the results of wasDeadLettered
}

// isArchived reports whether a position is read from the archive.
func (v *View) isArchived(p domain.Position) bool {
	return v.db == nil || v.boundary > 0 && p < v.boundary
}

// errNeedsArchive aborts the attempt to run a query on the database alone.
var errNeedsArchive = domain.NewError(domain.EventsGone, "The events are in the archive.")

// OpenArchive returns the archive. During a query's first attempt it fails, and the query is then run again with the archive.
func (v *View) OpenArchive() (*Archive, error) {
	if v.archived == nil {
		v.needsArchive = true
		return nil, errNeedsArchive
	}
	return v.archived, nil
}

// optionalArchive returns the archive to a query that can answer without it. During the first attempt it returns nil. The query
// is then run again with the archive and, if that fails or stalls, once more without. Such a query has to report Omitted.
func (v *View) optionalArchive() *Archive {
	v.wantsArchive = v.archived == nil
	return v.archived
}

// ArchivedOrigins returns the positions at which a copy in the database may have its origin in the archive.
func (v *View) ArchivedOrigins() Range { return Range{1, v.boundary - 1} }

// ContextOf returns the positions in which to look for events that bear on a message, but may precede it. They include
// the archive only if the query needs that anyway.
func (v *View) ContextOf(id domain.MessageID) Range {
	if v.archived != nil {
		return Range{1, Infinity}
	}
	return Range{domain.Position(id), Infinity}
}

// Readers are a query's two ways to read a part of a range. The view chooses between them.
type Readers struct {
	InDatabase func(*Database, Range) error
	InArchive  func(*Archive, Range) error
}

// ReadNewest reads the newest part of a range that lies in one place.
func (v *View) ReadNewest(r Range, read Readers) error {
	if !v.isArchived(r.High) {
		return read.InDatabase(v.db, Range{max(r.Low, v.boundary), r.High})
	}
	a, err := v.OpenArchive()
	if err != nil {
		return err
	}
	return read.InArchive(a, r)
}

// ReadAll reads each part of a range, the newest first. The part in the database may be empty.
func (v *View) ReadAll(r Range, read Readers) error {
	if !v.isArchived(r.Low) {
		return read.InDatabase(v.db, r)
	}
	a, err := v.OpenArchive()
	if err != nil {
		return err
	}
	if v.db != nil {
		if err := read.InDatabase(v.db, Range{v.boundary, max(r.High, a.End)}); err != nil {
			return err
		}
		r.High = a.End
	}
	return read.InArchive(a, r)
}

// ReadCurrentState calls read with the view's database, unless the view is of an archive alone.
func (v *View) ReadCurrentState(read func(*Database) error) error {
	if v.db == nil {
		return nil
	}
	return read(v.db)
}

// CausesLagReason tells why the "causes" projection lags. Call it only if it does.
func (v *View) CausesLagReason(ctx context.Context) (string, error) {
	return v.db.CausesLagReason(ctx)
}

// CheckRetained returns an error if the history has lost a position.
func (v *View) CheckRetained(ctx context.Context, p domain.Position) error {
	return v.ReadNewest(Range{p, p}, Readers{
		InDatabase: func(db *Database, _ Range) error { return db.CheckRetained(ctx, p) },
		InArchive:  func(a *Archive, _ Range) error { return a.checkRetained(p) },
	})
}

// CheckComplete returns an error if the history has lost a part of a range.
func (v *View) CheckComplete(ctx context.Context, r Range) error {
	return v.ReadAll(r, Readers{
		InDatabase: func(db *Database, part Range) error {
			return errors.Join(db.CheckRetained(ctx, part.Low), db.checkGaps(ctx, part.Low, part.High))
		},
		InArchive: func(a *Archive, part Range) error {
			if gaps := a.Files.Missing(part.Low, min(part.High, r.High)); len(gaps) > 0 {
				return gapError(gaps[0])
			}
			return a.checkRetained(part.Low)
		},
	})
}
