package history

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// SearchablePositions returns the positions in which the events of a filter can lie.
func (v *View) SearchablePositions(ctx context.Context, f *EventsFilter) (Range, error) {
	if v.db == nil {
		return v.archived.searchablePositions(f)
	}
	if f.From >= v.boundary || v.boundary <= 1 {
		return v.db.searchablePositions(ctx, f)
	}
	var all Range
	first := v.boundary // the first event of the log
	if f.To == 0 || f.To >= v.boundary {
		recent := *f
		recent.From = 0
		var err error
		if all, err = v.db.searchablePositions(ctx, &recent); err != nil {
			return all, err
		}
		if first, err = v.db.firstPositionSince(ctx, time.Time{}, v.boundary, all.High+1); err != nil || all.Low > first {
			return all, err
		}
	}
	a, err := v.OpenArchive()
	if err != nil {
		return all, err
	}
	old, err := a.searchablePositions(f)
	if all.High < first { // the range ends before the log begins
		return old, err
	}
	if old.Low <= a.End {
		all.Low = old.Low
	}
	return all, err
}

// SearchablePositions returns the range of positions to search. It may extend to the very end of the log, because a search need
// not wait for open transactions.
func (db *Database) searchablePositions(ctx context.Context, f *EventsFilter) (Range, error) {
	all, to, err := db.positionRangeFor(ctx, f, 0)
	return Range{all.Low, to}, err
}

func (a *Archive) searchablePositions(f *EventsFilter) (Range, error) {
	return a.PositionsFrom(a.Files.First, f)
}

// PositionsFrom returns the positions that a filter covers, given that the wanted events are archived from begin on.
func (a *Archive) PositionsFrom(begin eventstore.Position, f *EventsFilter) (all Range, err error) {
	if f.From > a.End+1 {
		return all, eventstore.NewError(eventstore.PositionAhead, "The archive has not reached this position: its last position is %d.", a.End)
	}
	if f.startsBeforeLog(begin, 0) {
		return all, a.checkRetained(0)
	}
	all = (Range{max(f.From, begin), a.End})
	if f.To > 0 {
		all.High = min(all.High, f.To)
	}
	if !f.Since.IsZero() {
		if all.Low, err = a.Files.FirstSince(f.Since.Add(-eventstore.ClockSlack), all.Low, all.High); err != nil {
			return all, err
		}
	}
	if !f.Until.IsZero() {
		end, err := a.Files.FirstSince(f.Until.Add(eventstore.ClockSlack), all.Low, all.High)
		return Range{all.Low, end - 1}, err
	}
	return all, nil
}

// PositionsToSearch returns the positions that a search covers, and the gaps that it passes over. whole means that the
// search goes back page by page until the history ends.
func (l *Log) PositionsToSearch(ctx context.Context, f *EventsFilter, whole bool) (all Range, gaps [][2]eventstore.Position, err error) {
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		if all, err = v.SearchablePositions(ctx, f); err == nil {
			gaps, err = v.Gaps(ctx, all.Low, all.High)
		}
		return err
	})
	// The previous page has sent the caller on to the archive, which has nothing older.
	if gone, ok := errors.AsType[*eventstore.Error](err); ok && whole && l.archive != nil && gone.Code == eventstore.EventsGone && gone.First == f.To+1 {
		all = Range{gone.First, f.To}
		err = nil
	}
	return all, gaps, err
}

// defaultFindLookback is how far back Find scans by default.
const defaultFindLookback = 24 * time.Hour

const firstEventSQL = `-- queries.firstEvent
select b.first_position, e.at from leat.log_begin b, leat_core.next_event(b.first_position) e`

// SetDefaultSearchStart sets the default start of a search, and returns its time, or zero for all history. An unindexed search
// goes back one day. A search by key covers the whole live log, but at most the last day of the archive, which is
// slower to read.
func (l *Log) SetDefaultSearchStart(ctx context.Context, f *EventsFilter, byKey bool) (since time.Time, err error) {
	var (
		first   eventstore.Position
		firstAt time.Time
	)
	if byKey {
		if l.archive == nil || l.primary == nil {
			return since, nil
		}
		err = l.primary.Pool.QueryRow(ctx, firstEventSQL).Scan(&first, &firstAt)
		if errors.Is(err, pgx.ErrNoRows) || (f.To > 0 && f.To < first) {
			return since, nil
		}
	}
	if since = f.Until; since.IsZero() && err == nil {
		err = l.ReadEnd(ctx, func(db *Database) error {
			since, err = db.now(ctx)
			return err
		}, func(a *Archive) error {
			since, err = a.now(ctx)
			return err
		})
	}
	if since = since.Add(-defaultFindLookback); first > 0 && firstAt.Before(since) {
		f.From = first
		return firstAt, err
	}
	f.Since = since
	return since, err
}

// IsPeriodStartDropped reports whether retention has cut off the start of a period, by dropping the events
// before its first position, low.
func (v *View) IsPeriodStartDropped(ctx context.Context, f *EventsFilter, low eventstore.Position) (bool, error) {
	if f.From > 0 || low <= 1 {
		return false, nil
	}
	begin, first, err := v.beginAndFirstEventPosition(ctx, low)
	if err != nil {
		return false, err
	}
	if first == low { // no retained event precedes the period, so report whether retention has dropped any
		return begin > 1, nil
	}
	if err = v.CheckRetained(ctx, low-1); errors.Is(err, &eventstore.Error{Code: eventstore.EventsGone}) {
		return true, nil
	}
	return false, err
}

// beginAndFirstEventPosition returns the lowest position that the log or archive covers, and the position of its first actual event.
// The latter is capped at the end argument.
func (v *View) beginAndFirstEventPosition(ctx context.Context, end eventstore.Position) (begin, first eventstore.Position, err error) {
	if a := v.archived; a != nil {
		first, err = a.Files.FirstSince(time.Time{}, a.Files.First, end-1)
		return a.Files.First, first, err
	}
	if begin, err = v.db.Begin(ctx); err != nil {
		return 0, 0, err
	}
	first, err = v.db.firstPositionSince(ctx, time.Time{}, begin, end)
	return begin, first, err
}
