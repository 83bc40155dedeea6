package history

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/stmt"
)

// historyStart is where the log, or the archive, has all events from.
type historyStart struct {
	position domain.Position
	at       time.Time // of the first event; zero if there is none
}

const logStartSQL = `-- queries.logStart
select b.first_position,
       e.at
from (select coalesce((select b.first_position from leat.log_begin b), 1) as first_position offset 0) b
cross join lateral leat_core.next_event(b.first_position) e`

func (db *Database) logStart(ctx context.Context) (s historyStart, err error) {
	if err = db.Pool.QueryRow(ctx, logStartSQL).Scan(&s.position, &s.at); errors.Is(err, pgx.ErrNoRows) {
		return historyStart{position: 1}, nil
	}
	return s, err
}

// start returns where the archive begins, or the given start of the log if the archive has nothing older.
func (a *Archive) start(ofLog historyStart) (historyStart, error) {
	if a.Files.First > a.End {
		return ofLog, nil
	}
	at, err := a.Files.FirstAt()
	return historyStart{a.Files.First, at}, err
}

// cuts reports whether events before s are gone that a request from this position and time on asks for. Either may be zero.
func (s historyStart) cuts(from domain.Position, since time.Time) bool {
	return s.position > 1 && from < s.position && since.Before(s.at)
}

// mayCut is like cuts, but allows for events whose times are out of order.
func (s historyStart) mayCut(f *EventsFilter) bool {
	return s.cuts(f.From, f.Since.Add(-eventstore.ClockSlack))
}

func (s historyStart) String() string {
	return fmt.Sprintf("%s (position %d)", s.at.UTC().Format(time.RFC3339Nano), s.position)
}

func (s historyStart) dropped() spec.Omission {
	return spec.Omission{
		Reason: "retention",
		Detail: fmt.Sprintf("Retention has dropped the events before %v. Only an archive of that time can have them.", s),
	}
}

func (s historyStart) droppedExceptKept() spec.Omission {
	return spec.Omission{
		Reason: "retention",
		Detail: fmt.Sprintf("Retention has dropped the events before %v, but has kept those of messages that are still in use. "+
			"Only an archive of that time can have the others.", s),
	}
}

func (s historyStart) unread() spec.Omission {
	return spec.Omission{
		Reason: "period", Parameter: "since",
		Detail: fmt.Sprintf("Retention has dropped the events before %v from the database. To read them from the archive, give an earlier start.", s),
	}
}

const oldestEventSQL = `-- queries.oldestEvent
select coalesce((select e.position from leat_core.next_event(1) e), $1)`

// explainStart records what a period lacks before its start, and where the events begin that retention has kept there.
func (v *View) explainStart(ctx context.Context, p *Period, f *EventsFilter, how reach) error {
	if f.MessageID != 0 || p.ArchiveFollows || !p.start.mayCut(f) { // a message that retention has dropped is refused
		return nil
	}
	leftInArchive := v.boundary > 0 && p.boundary == 0
	if v.db != nil && !leftInArchive && p.oldest == 0 && f.matchesMessageEvents() {
		var first domain.Position
		if err := v.db.Pool.QueryRow(ctx, oldestEventSQL, p.start.position).Scan(&first); err != nil {
			return err
		}
		p.noteOldest(first)
	}
	switch {
	case !p.start.cuts(f.From, f.Since):
	case leftInArchive:
		p.Omitted = []spec.Omission{p.start.unread()}
	case p.oldest == 0:
		p.Omitted = []spec.Omission{p.start.dropped()}
	default:
		p.Omitted = []spec.Omission{p.start.droppedExceptKept()}
		if how == archiveIfNamed && !f.Kept {
			p.Omitted[0].Parameter = "kept"
		}
	}
	return nil
}

// Pruned says what the summaries of a period lack.
func (l *Log) Pruned(ctx context.Context, since, until time.Time) ([]spec.Omission, error) {
	omitted, err := l.primary.gapsIn(ctx, since, until)
	if err != nil {
		return nil, err
	}
	start, err := l.primary.logStart(ctx)
	if err != nil || !start.cuts(0, since) {
		return omitted, stmt.Wrap(err, "find the beginning of the log")
	}
	o := start.dropped()
	if l.archive != nil {
		o.Detail = fmt.Sprintf("Retention has dropped the summaries of events before %v. Read the log of that period instead, which continues into the archive.", start)
	}
	return append(omitted, o), nil
}

// gapsIn names the gaps of the log in a period.
func (db *Database) gapsIn(ctx context.Context, since, until time.Time) ([]spec.Omission, error) {
	gaps, err := db.gaps(ctx, 1, math.MaxInt64)
	if len(gaps) == 0 {
		return nil, err
	}
	period, _, err := db.positionRangeFor(ctx, &EventsFilter{Since: since, Until: until}, 0)
	if err == nil {
		gaps, err = db.gaps(ctx, period.Low, period.High)
	}
	return gapOmissions(gaps), stmt.Wrap(err, "find the gaps of a period")
}

func gapOmissions(gaps [][2]domain.Position) (omitted []spec.Omission) {
	for _, gap := range gaps {
		omitted = append(omitted, spec.Omission{Reason: "gap", Detail: fmt.Sprintf("Positions %d to %d are missing from the log.", gap[0], gap[1])})
	}
	return omitted
}

// Dropped says if events from a position and a time on are in neither the database nor the archive.
func (l *Log) Dropped(ctx context.Context, from domain.Position, since time.Time) (omitted []spec.Omission, err error) {
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		omitted, err = v.Dropped(ctx, from, since)
		return err
	})
	return omitted, stmt.Wrap(err, "find the beginning of the history")
}

// Omitted says so if the query has had to do without the archive. Call it after the query's other reads.
func (v *View) Omitted() []spec.Omission {
	if !v.wantsArchive {
		return nil
	}
	return []spec.Omission{{
		Reason: "archive",
		Detail: "The archive cannot be read now. What only the archive has is left out, such as old messages and changes, or the circuit events of a dead letter.",
	}}
}

// DroppedSince is like Dropped for the events since a message was created, but does not fail for want of the archive.
func (v *View) DroppedSince(ctx context.Context, id domain.MessageID) ([]spec.Omission, error) {
	if v.isOld(id) && v.optionalArchive() == nil {
		return v.Omitted(), nil
	}
	return v.Dropped(ctx, domain.Position(id), time.Time{})
}

// Dropped is like Log.Dropped.
func (v *View) Dropped(ctx context.Context, from domain.Position, since time.Time) (_ []spec.Omission, err error) {
	var start historyStart
	if v.db != nil {
		// Only logStart opens the oldest partition, which a question about later events must not need.
		if begin, err := v.db.Begin(ctx); err != nil || begin <= max(from, 1) {
			return nil, err
		}
		if start, err = v.db.logStart(ctx); err != nil || !start.cuts(from, since) {
			return nil, err
		}
	}
	if v.isArchived(from) {
		a, err := v.OpenArchive()
		if err != nil {
			return nil, err
		}
		if start, err = a.start(start); err != nil {
			return nil, err
		}
	}
	if !start.cuts(from, since) {
		return nil, nil
	}
	return []spec.Omission{start.droppedExceptKept()}, nil
}
