package queries

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive"
)

// eventLog is the whole history of a broker: its database, its archive, or both.
type eventLog struct {
	primary *database       // nil for an archive alone
	standby *database       // nil without a read replica
	archive *archive.Reader // nil without an archive
}

// logOfDatabase returns the history that a database has.
func logOfDatabase(db *database) *eventLog { return &eventLog{primary: db} }

// logOfArchive returns the history that an archive has by itself.
func logOfArchive(r *archive.Reader) *eventLog { return &eventLog{archive: r} }

// continueInto adds the archive that has the events which retention has dropped.
func (l *eventLog) continueInto(r *archive.Reader) { l.archive = r }

// readFrom adds a read replica.
func (l *eventLog) readFrom(r *eventstore.Replica) {
	l.standby = newDatabase(r.Pool())
	l.standby.replica = r
}

// runPreferringReplica runs a query that needs only the log on the replica. It falls back to the primary if the replica is down,
// lags or fails. The query may refer only to positions known before the call, because only those are sure to be
// replicated.
func (l *eventLog) runPreferringReplica(ctx context.Context, ask func(*database) error) error {
	if l.standby != nil && l.standby.replica.Ready() && l.standby.replica.Reach(ctx) == nil {
		if err := ask(l.standby); !l.standby.isReplicaFailure(ctx, err) {
			return err
		}
	}
	return ask(l.primary)
}

// readCurrentState calls read with the primary, to add what only its tables know. An archive alone has no such state, so
// then it does nothing.
func (l *eventLog) readCurrentState(read func(*database) error) error {
	return l.primary.asView().readCurrentState(read)
}

// readEnd calls the function for the place that has the newest events.
func (l *eventLog) readEnd(ctx context.Context, inDatabase func(*database) error, inArchive func(*archivedLog) error) error {
	if l.primary == nil {
		return l.readWholeArchive(ctx, inArchive)
	}
	return inDatabase(l.primary)
}

// readWholeArchive calls use with all of the archive and without the database, possibly more than once.
func (l *eventLog) readWholeArchive(ctx context.Context, use func(*archivedLog) error) error {
	return l.archive.Read(ctx, func(s *archive.Snapshot) error { return use(&archivedLog{archive: s, end: s.Last}) })
}

// readArchive calls use with the part of the archive that precedes the log, possibly more than once. It returns false if
// there is no archive, or if that does not reach the log's beginning.
func (l *eventLog) readArchive(ctx context.Context, use func(*archivedLog) error) (found bool, err error) {
	err = l.runOnPrimaryOrArchive(ctx, func(v *logView) error {
		if found = v.isArchived(0); !found {
			return nil
		}
		a, err := v.openArchive()
		if err != nil {
			return err
		}
		return use(a)
	})
	return found, err
}

// runOnLogOrArchive calls ask with a view of the history. It may use the replica, and may call ask more than once.
func (l *eventLog) runOnLogOrArchive(ctx context.Context, ask func(*logView) error) error {
	return l.runWithArchiveFallback(ctx, l.runPreferringReplica, ask)
}

// runOnPrimaryOrArchive is like runOnLogOrArchive, but never uses the replica.
func (l *eventLog) runOnPrimaryOrArchive(ctx context.Context, ask func(*logView) error) error {
	return l.runWithArchiveFallback(ctx, func(_ context.Context, ask func(*database) error) error { return ask(l.primary) }, ask)
}

// runWithArchiveFallback first tries without the archive, so that queries about recent messages never wait for it.
func (l *eventLog) runWithArchiveFallback(ctx context.Context, onServer func(context.Context, func(*database) error) error, ask func(*logView) error) error {
	if l.archive == nil {
		return onServer(ctx, func(db *database) error { return ask(db.asView()) })
	}
	if l.primary == nil {
		return l.readWholeArchive(ctx, func(a *archivedLog) error { return ask(&logView{archived: a}) })
	}
	needsArchive := false
	err := onServer(ctx, func(db *database) error {
		return db.withBoundary(ctx, func(boundary eventstore.Position) error {
			v := &logView{db: db, boundary: boundary}
			err := ask(v)
			needsArchive = v.needsArchive
			return err
		})
	})
	if !needsArchive {
		return err
	}
	return l.primary.withBoundary(ctx, func(boundary eventstore.Position) error {
		var reached eventstore.Position // the archiver's progress; read first, so the archive's manifest must cover it
		if err := l.primary.pool.QueryRow(ctx, archivedToSQL).Scan(&reached); err != nil {
			return err
		}
		return l.archive.Read(ctx, func(s *archive.Snapshot) error {
			v, err := l.primary.viewWithArchive(ctx, s, boundary, reached)
			if err != nil {
				return err
			}
			return ask(v)
		})
	})
}

// withBoundary runs the callback with the current boundary between the archive and the database. If retention moves the
// boundary meanwhile, the callback may have looked for events on the wrong side, so it is run again.
func (db *database) withBoundary(ctx context.Context, ask func(boundary eventstore.Position) error) error {
	before, err := db.begin(ctx)
	if err != nil {
		return err
	}
	for range 3 {
		result := ask(before)
		after, err := db.begin(ctx)
		if err != nil || after == before {
			return cmp.Or(result, err)
		}
		before = after
	}
	e := eventstore.NewError(eventstore.Busy, "Retention is dropping events that the request reads; try again soon.")
	e.RetryAfter = time.Second
	return e
}

const archivedToSQL = `-- queries.archivedTo
select coalesce((select a.archived_to from leat.archiver a), 0)`

// erasedSinceSQL lists the messages erased after a position. The archive still has their content until the archiver's
// next run.
const erasedSinceSQL = `-- queries.erasedSince
select unnest(e.message_ids)
from leat_core.rare_log('{message.erased}', $1) e
where e.position > $1
order by 1`

// viewWithArchive returns a view that continues into an archive. reached is the position up to which the continuous
// archiver has written the archive and verified that it belongs to this log.
func (db *database) viewWithArchive(ctx context.Context, s *archive.Snapshot, boundary, reached eventstore.Position) (_ *logView, err error) {
	a := &archivedLog{archive: s, end: boundary - 1, db: db}
	switch {
	case s.Last < a.end && reached >= a.end:
		return nil, archiveTruncatedError(s.Last, reached)
	case s.Last < a.end: // the archive ends before the log begins: it is new, or retention has outrun it
		return db.asView(), nil
	case reached < a.end:
		if err := a.checkIdentity(ctx); err != nil {
			return nil, err
		}
	}
	a.erased, err = collect(ctx, db.pool, pgx.RowTo[eventstore.MessageID], erasedSinceSQL, s.Erased)
	return &logView{db: db, boundary: boundary, archived: a}, err
}
