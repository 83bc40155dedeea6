package history

import (
	"cmp"
	"context"
	"time"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// Archive reads the part of the log that an archive has. It selects in Go what the database's statements select, and
// adds what the database knows of archived messages, such as later events and erasures.
type Archive struct {
	Files   *archive.Snapshot
	End     domain.Position  // the last position that it takes from the archive
	db      *Database        // has the events after that; nil for an archive alone
	erasing *archive.Erasing // what erasures have yet to change in the files; nil for an archive alone
	failure error            // a read that IsErased needed has failed

	channels map[string]namedChannel // the last result of channelAt for each name
}

// checkIdentity refuses the archive of another log, in which the same ids stand for other messages. It compares the first event that
// both have.
func (a *Archive) checkIdentity(ctx context.Context) error {
	first, err := a.db.firstPositionSince(ctx, time.Time{}, a.End+1, a.Files.Last+1)
	if err != nil || first > a.Files.Last {
		return err
	}
	ours, err := a.db.event(ctx, first)
	if ours == nil {
		return err
	}
	theirs, err := a.Files.Event(first)
	if err == nil && (theirs == nil || !theirs.At.Equal(ours.At)) {
		return domain.NewError(domain.Internal, "The archive belongs to another log: it lacks event %d.", first)
	}
	return err
}

const eventAtSQL = `-- queries.eventAt
select ` + record.EventColumns + `
from leat_core.event($1) e
left join leat.channels c on c.id = e.channel_id`

func (db *Database) event(ctx context.Context, p domain.Position) (*record.Event, error) {
	found, err := stmt.WithGenericPlan(ctx, db.Pool, record.ScanEvent, eventAtSQL, p)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	return &found[0], nil
}

// Event returns the event at a position, or nil.
func (a *Archive) Event(ctx context.Context, p domain.Position) (*record.Event, error) {
	if p <= a.End {
		e, err := a.Files.Event(p)
		if e != nil {
			return record.FromWire(e), nil
		}
		if err != nil || p >= a.Files.First {
			return nil, err
		}
	}
	if a.db == nil {
		return nil, nil
	}
	return a.db.event(ctx, p)
}

// now is the time of this machine if there is no database.
func (a *Archive) now(ctx context.Context) (time.Time, error) {
	if a.db != nil {
		return a.db.now(ctx)
	}
	return time.Now(), nil
}

func (a *Archive) checkRetained(p domain.Position) error {
	if p >= a.Files.First {
		return nil
	}
	e := domain.NewError(domain.EventsGone, "The archive begins at position %d: retention had dropped the events before it.", a.Files.First)
	e.First = a.Files.First
	return e
}

func (a *Archive) notFoundError(id domain.MessageID) error {
	if err := a.checkRetained(domain.Position(id)); err != nil {
		return err
	}
	if a.db != nil {
		return noSuchMessageError(id)
	}
	return domain.NewError(domain.MessageNotFound, "There is no message %d in the archive, which ends at position %d.", id, a.End)
}

// PlanErasure returns what an erasure would remove from the continuous archive, given its location and the position that
// it has reached. unread is that location if only other brokers can read it. After an error, a plan may still tell
// how far its search has come.
func (l *Log) PlanErasure(
	ctx context.Context, selection archive.Selection, location string, reached domain.Position,
) (plan *archive.ErasurePlan, unread string, err error) {
	begin, err := l.primary.Begin(ctx)
	defer func() {
		if err == nil {
			plan.OldVersions = l.archive.OldVersions(ctx, location)
		}
	}()
	switch {
	case err != nil:
		return nil, "", stmt.Wrap(err, "find the beginning of the log")
	case begin <= 1:
		return &archive.ErasurePlan{}, "", nil
	case l.archive == nil || reached == 0: // until the archiver's first run, the archive may belong to another log
		return &archive.ErasurePlan{}, location, nil
	}
	err = l.archive.Read(ctx, func(s *archive.Snapshot) error {
		if s.Last < reached {
			return archiveTruncatedError(s.Last, reached)
		}
		return nil
	})
	selection.To = min(reached, cmp.Or(selection.To, reached))
	if err == nil { // later files may be those of another database, whose IDs mean other messages
		plan, err = l.archive.PlanErasure(ctx, selection)
	}
	return plan, "", err
}

func archiveTruncatedError(last, reached domain.Position) error {
	return domain.NewError(domain.Internal, "The archive ends at position %d, but it had reached %d: its files are missing.", last, reached)
}
