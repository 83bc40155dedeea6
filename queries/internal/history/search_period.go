package history

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// defaultFindLookback is how far back Find scans by default.
const defaultFindLookback = 24 * time.Hour

const firstEventSQL = `-- queries.firstEvent
select b.first_position, e.at from leat.log_begin b, leat_core.next_event(b.first_position) e`

// SetDefaultSearchStart sets the default start of a search, and returns its time, or zero for all history. An unindexed search
// goes back one day. A search by key covers the whole live log, but at most the last day of the archive, which is
// slower to read.
func (l *Log) SetDefaultSearchStart(ctx context.Context, f *EventsFilter, byKey bool) (since time.Time, err error) {
	var (
		first   domain.Position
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

// PeriodToSearch is like View.Period, but includes the events that retention has kept. defaultStart is the result of
// SetDefaultSearchStart, or zero. whole means that the search goes back page by page until the history ends.
func (l *Log) PeriodToSearch(ctx context.Context, f EventsFilter, defaultStart time.Time, whole bool) (p Period, err error) {
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		p, err = v.locate(ctx, f, 0, archiveAndKept)
		return err
	})
	// The previous page has sent the caller on to the archive, which has nothing older.
	if gone := AsDropped(err); gone != nil && whole && l.archive != nil && gone.First == f.To+1 {
		omitted, err := l.Dropped(ctx, 0, time.Time{})
		return Period{Range: Range{gone.First, f.To}, Omitted: omitted}, err
	}
	if err != nil {
		return p, err
	}
	p.High = p.end
	if !defaultStart.IsZero() && p.hasEventsBefore(f.From, defaultStart) {
		p.Omitted = append(p.Omitted, unsearched(defaultStart, p.start.position > 1 && p.boundary == 0 && l.archive != nil))
	}
	return p, nil
}

// hasEventsBefore reports whether a search with an earlier start would cover more events.
func (p *Period) hasEventsBefore(from domain.Position, since time.Time) bool {
	if p.start.cuts(from, since) {
		return p.oldest > 0 && p.oldest < p.Low
	}
	return p.start.position > 1 || !p.start.at.IsZero() && p.start.at.Before(since)
}

// CheckStillRetained returns an error if retention has dropped a part of a period since it was located.
func (l *Log) CheckStillRetained(ctx context.Context, p Period) error {
	first := max(p.Low, p.start.position)
	for _, gap := range p.Gaps {
		if gap[0] <= first && first <= gap[1] {
			first = gap[1] + 1
		}
	}
	if first > p.High {
		return nil
	}
	return l.ReadOnPrimary(ctx, func(v *View) error { return v.CheckRetained(ctx, first) })
}
