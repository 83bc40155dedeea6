package queries

import (
	"context"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
)

// archivedLog reads the part of the log that an archive has. It selects in Go what the database's statements select, and
// adds what the database knows of archived messages, such as later events and erasures.
type archivedLog struct {
	archive *archive.Snapshot
	end     eventstore.Position    // the last position that it takes from the archive
	db      *database              // has the events after that; nil for an archive alone
	erased  []eventstore.MessageID // sorted IDs of erased messages, whose content may still be in the archive
}

// checkIdentity refuses the archive of another log, in which the same ids stand for other messages. It compares the first event that
// both have.
func (a *archivedLog) checkIdentity(ctx context.Context) error {
	first, err := a.db.firstPositionSince(ctx, time.Time{}, a.end+1, a.archive.Last+1)
	if err != nil || first > a.archive.Last {
		return err
	}
	ours, err := a.db.event(ctx, first)
	if ours == nil {
		return err
	}
	theirs, err := a.archive.Event(first)
	if err == nil && (theirs == nil || !theirs.At.Equal(ours.At)) {
		return eventstore.NewError(eventstore.Internal, "The archive belongs to another log: it lacks event %d.", first)
	}
	return err
}

func (a *archivedLog) isErased(id eventstore.MessageID) bool {
	if eventstore.Position(id) > a.end {
		return false
	}
	_, found := slices.BinarySearch(a.erased, id)
	return found
}

// checkNotErased withholds a message that the log has erased, until the archive has erased it too.
func (a *archivedLog) checkNotErased(b *messageCreation) error {
	if !a.isErased(b.Origin) {
		return nil
	}
	e := eventstore.NewError(eventstore.Busy, "Message %d is being erased in the archive; try again soon.", b.ID)
	e.RetryAfter = time.Second
	return e
}

const eventAtSQL = `-- queries.eventAt
select ` + eventColumns + `
from leat_core.event($1) e
left join leat.channels c on c.id = e.channel_id`

func (db *database) event(ctx context.Context, p eventstore.Position) (*Event, error) {
	found, err := queryWithGenericPlan(ctx, db.pool, scanEvent, eventAtSQL, p)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	return &found[0], nil
}

// event returns the event at a position, or nil.
func (a *archivedLog) event(ctx context.Context, p eventstore.Position) (*Event, error) {
	if p <= a.end {
		e, err := a.archive.Event(p)
		if e != nil {
			return fromWire(e), nil
		}
		if err != nil || p >= a.archive.First {
			return nil, err
		}
	}
	if a.db == nil {
		return nil, nil
	}
	return a.db.event(ctx, p)
}

// now is the time of this machine if there is no database.
func (a *archivedLog) now(ctx context.Context) (time.Time, error) {
	if a.db != nil {
		return a.db.now(ctx)
	}
	return time.Now(), nil
}

func (a *archivedLog) checkRetained(p eventstore.Position) error {
	if p >= a.archive.First {
		return nil
	}
	e := eventstore.NewError(eventstore.EventsGone, "The archive begins at position %d: retention had dropped the events before it.", a.archive.First)
	e.First = a.archive.First
	return e
}

func (a *archivedLog) notFoundError(id eventstore.MessageID) error {
	if err := a.checkRetained(eventstore.Position(id)); err != nil {
		return err
	}
	if a.db != nil {
		return noSuchMessageError(id)
	}
	return eventstore.NewError(eventstore.MessageNotFound, "There is no message %d in the archive, which ends at position %d.", id, a.end)
}

// planErasure returns what an erasure would remove from the continuous archive, given its location and the position that
// it has reached. unread is that location if only other brokers can read it.
func (l *eventLog) planErasure(
	ctx context.Context, selection archive.Selection, location string, reached eventstore.Position,
) (plan *archive.ErasurePlan, unread string, err error) {
	begin, err := l.primary.begin(ctx)
	defer func() {
		if err == nil {
			plan.OldVersions = l.archive.OldVersions(ctx, location)
		}
	}()
	switch {
	case err != nil:
		return nil, "", wrapPgError(err, "find the beginning of the log")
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
	if selection.To = reached; err == nil { // later files may be those of another database, whose IDs mean other messages
		plan, err = l.archive.PlanErasure(ctx, selection)
	}
	return plan, "", err
}

func archiveTruncatedError(last, reached eventstore.Position) error {
	return eventstore.NewError(eventstore.Internal, "The archive ends at position %d, but it had reached %d: its files are missing.", last, reached)
}
