package queries

import (
	"context"
	"errors"
	"math"

	"leat/eventstore"
)

// positionRange is a range of positions from low to high, both inclusive.
type positionRange struct{ low, high eventstore.Position }

func (r positionRange) empty() bool { return r.low > r.high }

// infinitePosition is a sentinel log position, higher than any real one, for an event that has not happened, such as the
// dead-lettering of a live message.
const infinitePosition = eventstore.Position(math.MaxInt64)

// logView is the history as one attempt at a query sees it, with a fixed boundary between the archive and the database.
type logView struct {
	db           *database           // nil for an archive alone
	boundary     eventstore.Position // positions before it are read from the archive; 0 unless there are both places
	archived     *archivedLog        // nil during a query's first attempt, which uses only the database
	needsArchive bool                // the first attempt has asked for the archive
}

// isArchived reports whether a position is read from the archive.
func (v *logView) isArchived(p eventstore.Position) bool {
	return v.db == nil || v.boundary > 0 && p < v.boundary
}

// errNeedsArchive aborts the attempt to run a query on the database alone.
var errNeedsArchive = eventstore.NewError(eventstore.EventsGone, "The events are in the archive.")

// openArchive returns the archive. During a query's first attempt it fails, and the query is then run again with the archive.
func (v *logView) openArchive() (*archivedLog, error) {
	if v.archived == nil {
		v.needsArchive = true
		return nil, errNeedsArchive
	}
	return v.archived, nil
}

// archivedOrigins returns the positions at which a copy in the database may have its origin in the archive.
func (v *logView) archivedOrigins() positionRange { return positionRange{1, v.boundary - 1} }

// contextOf returns the positions in which to look for events that bear on a message, but may precede it. They include
// the archive only if the query needs that anyway.
func (v *logView) contextOf(id eventstore.MessageID) positionRange {
	if v.archived != nil {
		return positionRange{1, infinitePosition}
	}
	return positionRange{eventstore.Position(id), infinitePosition}
}

// partReaders are a query's two ways to read a part of a range. The view chooses between them.
type partReaders struct {
	inDatabase func(*database, positionRange) error
	inArchive  func(*archivedLog, positionRange) error
}

// readNewest reads the newest part of a range that lies in one place.
func (v *logView) readNewest(r positionRange, read partReaders) error {
	if !v.isArchived(r.high) {
		return read.inDatabase(v.db, positionRange{max(r.low, v.boundary), r.high})
	}
	a, err := v.openArchive()
	if err != nil {
		return err
	}
	return read.inArchive(a, r)
}

// readAll reads each part of a range, the newest first. The part in the database may be empty.
func (v *logView) readAll(r positionRange, read partReaders) error {
	if !v.isArchived(r.low) {
		return read.inDatabase(v.db, r)
	}
	a, err := v.openArchive()
	if err != nil {
		return err
	}
	if v.db != nil {
		if err := read.inDatabase(v.db, positionRange{v.boundary, max(r.high, a.end)}); err != nil {
			return err
		}
		r.high = a.end
	}
	return read.inArchive(a, r)
}

// readCurrentState calls read with the view's database, unless the view is of an archive alone.
func (v *logView) readCurrentState(read func(*database) error) error {
	if v.db == nil {
		return nil
	}
	return read(v.db)
}

// causesLagReason tells why the "causes" projection lags. Call it only if it does.
func (v *logView) causesLagReason(ctx context.Context) (string, error) {
	return v.db.causesLagReason(ctx)
}

// checkRetained returns an error if the history has lost a position.
func (v *logView) checkRetained(ctx context.Context, p eventstore.Position) error {
	return v.readNewest(positionRange{p, p}, partReaders{
		inDatabase: func(db *database, _ positionRange) error { return db.checkRetained(ctx, p) },
		inArchive:  func(a *archivedLog, _ positionRange) error { return a.checkRetained(p) },
	})
}

// checkComplete returns an error if the history has lost a part of a range.
func (v *logView) checkComplete(ctx context.Context, r positionRange) error {
	return v.readAll(r, partReaders{
		inDatabase: func(db *database, part positionRange) error {
			return errors.Join(db.checkRetained(ctx, part.low), db.checkGaps(ctx, part.low, part.high))
		},
		inArchive: func(a *archivedLog, part positionRange) error { return a.checkRetained(part.low) },
	})
}
