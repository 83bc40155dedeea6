package history

import (
	"cmp"
	"context"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
)

// Log is the whole history of a broker: its database, its archive, or both.
type Log struct {
	primary *Database       // nil for an archive alone
	standby *Database       // nil without a read replica
	archive *archive.Reader // nil without an archive
}

// OfDatabase returns the history that a database has.
func OfDatabase(db *Database) *Log { return &Log{primary: db} }

// OfArchive returns the history that an archive has by itself.
func OfArchive(r *archive.Reader) *Log { return &Log{archive: r} }

// ContinueInto adds the archive that has the events which retention has dropped.
func (l *Log) ContinueInto(r *archive.Reader) { l.archive = r }

// ReadFrom adds a read replica.
func (l *Log) ReadFrom(r *eventstore.Replica) {
	l.standby = NewDatabase(r.Pool())
	l.standby.replica = r
}

// ReadDatabase runs a query that needs only the log on the replica. It falls back to the primary if the replica is down,
// lags or fails. The query may refer only to positions known before the call, because only those are sure to be
// replicated.
func (l *Log) ReadDatabase(ctx context.Context, ask func(*Database) error) error {
	if l.standby != nil && l.standby.replica.Ready() && l.standby.replica.Reach(ctx) == nil {
		if err := ask(l.standby); !l.standby.isReplicaFailure(ctx, err) {
			return err
		}
	}
	return ask(l.primary)
}

// ReadCurrentState calls read with the primary, to add what only its tables know. An archive alone has no such state, so
// then it does nothing.
func (l *Log) ReadCurrentState(read func(*Database) error) error {
	return l.primary.View().ReadCurrentState(read)
}

// ReadEnd calls the function for the place that has the newest events.
func (l *Log) ReadEnd(ctx context.Context, inDatabase func(*Database) error, inArchive func(*Archive) error) error {
	if l.primary == nil {
		return l.ReadWholeArchive(ctx, inArchive)
	}
	return inDatabase(l.primary)
}

// ReadWholeArchive calls use with all of the archive and without the database, possibly more than once.
func (l *Log) ReadWholeArchive(ctx context.Context, use func(*Archive) error) error {
	return l.archive.Read(ctx, func(s *archive.Snapshot) error { return use(&Archive{Files: s, End: s.Last}) })
}

// readArchive calls use with the part of the archive that precedes the log, possibly more than once. It returns false if
// there is no archive, or if that does not reach the log's beginning.
func (l *Log) readArchive(ctx context.Context, use func(*Archive) error) (found bool, err error) {
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		if found = v.isArchived(0); !found {
			return nil
		}
		a, err := v.OpenArchive()
		if err != nil {
			return err
		}
		return use(a)
	})
	return found, err
}

// Read calls ask with a view of the history. It may use the replica, and may call ask more than once.
func (l *Log) Read(ctx context.Context, ask func(*View) error) error {
	return l.runWithArchiveFallback(ctx, l.ReadDatabase, ask)
}

// Scan is Read for a step of a long query, which must not keep lookups from the archive.
func (l *Log) Scan(ctx context.Context, ask func(*View) error) error {
	return l.Read(archive.AsScan(ctx), ask)
}

// ReadOnPrimary is like Read, but never uses the replica.
func (l *Log) ReadOnPrimary(ctx context.Context, ask func(*View) error) error {
	return l.runWithArchiveFallback(ctx, func(_ context.Context, ask func(*Database) error) error { return ask(l.primary) }, ask)
}

// runWithArchiveFallback first tries without the archive, so that queries about recent messages never wait for it.
func (l *Log) runWithArchiveFallback(ctx context.Context, onServer func(context.Context, func(*Database) error) error, ask func(*View) error) error {
	if l.archive == nil {
		return onServer(ctx, func(db *Database) error { return ask(db.View()) })
	}
	if l.primary == nil {
		return l.ReadWholeArchive(ctx, func(a *Archive) error { return ask(&View{archived: a}) })
	}
	v := &View{}
	withoutArchive := func(db *Database) error {
		return db.withBoundary(ctx, func(boundary domain.Position) error {
			v = &View{db: db, boundary: boundary}
			return ask(v)
		})
	}
	if err := onServer(ctx, withoutArchive); !v.needsArchive && !v.wantsArchive {
		return err
	}
	if v.needsArchive {
		return l.runWithArchive(ctx, l.archive.Read, ask)
	}
	err := l.runWithArchive(ctx, l.archive.ReadOptional, ask)
	if err == nil || ctx.Err() != nil {
		return err
	}
	if last := onServer(ctx, withoutArchive); !v.needsArchive {
		return last
	}
	return err
}

func (l *Log) runWithArchive(ctx context.Context, read func(context.Context, func(*archive.Snapshot) error) error, ask func(*View) error) error {
	return l.primary.withBoundary(ctx, func(boundary domain.Position) error {
		state, err := l.primary.archiverState(ctx)
		if err != nil {
			return err
		}
		return read(ctx, func(s *archive.Snapshot) error {
			v, err := l.primary.viewWithArchive(ctx, s, boundary, state)
			if err != nil {
				return err
			}
			err = ask(v)
			if v.archived != nil && v.archived.failure != nil {
				return v.archived.failure
			}
			return err
		})
	})
}

// withBoundary runs the callback with the current boundary between the archive and the database. If retention moves the
// boundary meanwhile, the callback may have looked for events on the wrong side, so it is run again.
func (db *Database) withBoundary(ctx context.Context, ask func(boundary domain.Position) error) error {
	before, err := db.Begin(ctx)
	if err != nil {
		return err
	}
	for range 3 {
		result := ask(before)
		after, err := db.Begin(ctx)
		if err != nil || after == before {
			return cmp.Or(result, err)
		}
		before = after
	}
	e := domain.NewError(domain.Busy, "Retention is dropping events that the request reads; try again soon.")
	e.RetryAfter = time.Second
	return e
}

// viewWithArchive returns a view that continues into an archive.
func (db *Database) viewWithArchive(ctx context.Context, s *archive.Snapshot, boundary domain.Position, state archiverState) (*View, error) {
	reached := state.reached
	a := &Archive{Files: s, End: boundary - 1, db: db}
	switch {
	case s.Last < a.End && reached >= a.End:
		return nil, archiveTruncatedError(s.Last, reached)
	case s.Last < a.End: // the archive ends before the log begins: it is new, or retention has outrun it
		return db.View(), nil
	case reached < a.End:
		if err := a.checkIdentity(ctx); err != nil {
			return nil, err
		}
	}
	return &View{db: db, boundary: boundary, archived: a}, a.loadErasures(ctx, state.pending)
}
