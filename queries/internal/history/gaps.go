package history

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// CheckRetained refuses a position that the log no longer has.
func (db *Database) CheckRetained(ctx context.Context, p domain.Position) error {
	if err := db.checkNotBeforeLogStart(ctx, p); err != nil {
		return err
	}
	return db.checkGaps(ctx, p, p)
}

// checkNotBeforeLogStart refuses a position that has left the log by retention.
func (db *Database) checkNotBeforeLogStart(ctx context.Context, p domain.Position) error {
	begin, err := db.Begin(ctx)
	if err != nil {
		return err
	}
	if p < begin {
		return eventsGoneError(begin)
	}
	return nil
}

const overlappingLogGapSQL = `-- queries.overlappingLogGap
select g.low, g.high
from leat.log_gaps g
where g.high >= $1
  and g.low <= $2
order by g.low`

// MissingRanges returns the gaps that overlap a range: those of the database, or of an archive alone.
func (l *Log) MissingRanges(ctx context.Context, low, high domain.Position) (gaps [][2]domain.Position, err error) {
	err = l.ReadEnd(ctx, func(db *Database) error {
		gaps, err = db.gaps(ctx, low, high)
		return err
	}, func(a *Archive) error {
		gaps = a.Files.Missing(low, high)
		return nil
	})
	return gaps, err
}

// Gaps returns the gaps that overlap a range. The database forgets a gap when retention passes it, so the older ones come
// from the archive, if the query has needed that. Call it after the query's other reads.
func (v *View) Gaps(ctx context.Context, low, high domain.Position) (gaps [][2]domain.Position, err error) {
	if v.db != nil {
		gaps, err = v.db.gaps(ctx, low, high)
	}
	if a := v.archived; a != nil {
		gaps = slices.Compact(append(a.Files.Missing(low, min(high, a.End)), gaps...))
	}
	return gaps, err
}

func (db *Database) gaps(ctx context.Context, low, high domain.Position) (gaps [][2]domain.Position, err error) {
	gaps, err = stmt.Collect(ctx, db.Pool, func(row pgx.CollectableRow) (g [2]domain.Position, err error) {
		err = row.Scan(&g[0], &g[1])
		return g, err
	}, overlappingLogGapSQL, low, high)
	return gaps, stmt.Wrap(err, "look for gaps in the log")
}

// IsComplete reports whether the database has all events of a range: neither retention nor a gap has taken any.
func (db *Database) IsComplete(ctx context.Context, r Range) (bool, error) {
	if begin, err := db.Begin(ctx); err != nil || r.Low < begin {
		return false, err
	}
	gaps, err := db.gaps(ctx, r.Low, r.High)
	return len(gaps) == 0, err
}

const gapsAreRestoredSQL = `-- queries.gapsAreRestored
select coalesce(bool_and(g.restored is not null), false) from leat_core.gaps() g`

// gapsAreRestored reports whether the log has gaps, and a restore has left all of them.
func (db *Database) gapsAreRestored(ctx context.Context) (restored bool, err error) {
	err = db.Pool.QueryRow(ctx, gapsAreRestoredSQL).Scan(&restored)
	return restored, stmt.Wrap(err, "look for gaps in the log")
}

// FollowLog tails the log from a position on, across the gaps that a restore has left.
func (l *Log) FollowLog(ctx context.Context, from domain.Position) (*LogReader, error) {
	restored, err := l.primary.gapsAreRestored(ctx)
	if err != nil {
		return nil, err
	}
	return l.ReadLog(ctx, EventsFilter{From: from, Follow: true, AcrossGaps: restored})
}

// checkGaps refuses a range of positions that overlaps a gap of the log.
func (db *Database) checkGaps(ctx context.Context, low, high domain.Position) error {
	gaps, err := db.gaps(ctx, low, high)
	if err != nil || len(gaps) == 0 {
		return err
	}
	return gapError(gaps[0])
}

// stopAtGap makes a reader end at the first gap on its way, and reports whether there is one. It fails if the reader
// has reached the gap.
func (r *LogReader) stopAtGap(gaps [][2]domain.Position) (bool, error) {
	if len(gaps) == 0 || r.remaining.Empty() {
		return false, nil
	}
	gap := gaps[0]
	if r.filter.Backwards {
		gap = gaps[len(gaps)-1]
		r.remaining.Low = gap[1] + 1
	} else {
		r.remaining.High = min(r.remaining.High, gap[0]-1)
		r.mayAwaitOpenTx = false
	}
	if r.remaining.Empty() {
		return true, gapError(gap)
	}
	return true, nil
}

func gapError(gap [2]domain.Position) error {
	e := domain.NewError(domain.EventsGone,
		"Positions %d to %d are missing from the log: their partition was dropped or detached by hand, or a restore has skipped their damaged file. "+
			"The log ends before them at position %d, and begins again at %d.", gap[0], gap[1], gap[0]-1, gap[1]+1)
	e.Subcode = domain.SubcodeGap
	e.First = gap[1] + 1
	return e
}

// terminalKinds has the kinds of events after which nothing happens to a message.
//
// kinds: leaves + message.erased
var terminalKinds = []domain.Kind{
	eventstore.MessageAcked, eventstore.MessageExpired, eventstore.MessagePurged, eventstore.MessageDiscarded, eventstore.MessageRedriven,
	eventstore.MessageErased,
}

// CheckHistory returns an error if events may be missing after the last page of a history.
func (v *View) CheckHistory(ctx context.Context, b *record.Creation, events []record.Event) error {
	last := b.Position
	if n := len(events); n > 0 {
		last = events[n-1].Position
		if slices.Contains(terminalKinds, events[n-1].Kind) {
			return nil
		}
	}
	if b.InExchangeOrStream() || v.db == nil {
		return nil
	}
	settled, _, _, err := v.db.HeadAndTime(ctx)
	if err != nil {
		return err
	}
	if err = v.db.checkGaps(ctx, last, settled); err == nil {
		return nil
	}
	// After a restore, the events that are left explain the message's state, and History.Missing names the gaps.
	if restored, failed := v.db.gapsAreRestored(ctx); restored || failed != nil {
		return failed
	}
	return err
}

func (db *Database) notFoundError(ctx context.Context, id domain.MessageID) error {
	if err := db.CheckRetained(ctx, domain.Position(id)); err != nil {
		return stmt.Wrap(err, "find message %d", id)
	}
	return noSuchMessageError(id)
}

func noSuchMessageError(id domain.MessageID) error {
	return domain.NewError(domain.MessageNotFound, "There is no message %d in the log.", id)
}

func eventsGoneError(begin domain.Position) *domain.Error {
	e := domain.NewError(domain.EventsGone,
		"The log begins at position %d: retention has dropped the events before it.", begin)
	e.First = begin
	return e
}

// AsDropped returns the error if it says that retention has dropped events, and otherwise nil, also for a gap.
func AsDropped(err error) *domain.Error {
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Code == domain.EventsGone && e.Subcode != domain.SubcodeGap {
		return e
	}
	return nil
}

// startsBeforeLog reports whether the filter asks for events before the beginning of the log.
func (f *EventsFilter) startsBeforeLog(begin, after domain.Position) bool {
	return (f.From > 0 && f.From < begin) || (f.To > 0 && f.To < begin) || (!f.Backwards && after > 0 && after < begin-1)
}
