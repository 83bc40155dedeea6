package history

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/queries/internal/stmt"
)

// historyStart is where the log, or the archive, has all events from.
type historyStart struct {
	position eventstore.Position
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

// cuts reports whether events before s are gone that a request from this position and time on asks for. Either may be zero.
func (s historyStart) cuts(from eventstore.Position, since time.Time) bool {
	return s.position > 1 && from < s.position && since.Before(s.at)
}

func (s historyStart) String() string {
	return fmt.Sprintf("%s (position %d)", s.at.UTC().Format(time.RFC3339), s.position)
}

func (s historyStart) dropped() spec.Omission {
	return spec.Omission{
		Reason: "retention",
		Detail: fmt.Sprintf("Retention has dropped the events before %v. Only an archive of that time can have them.", s),
	}
}

func (s historyStart) unread() spec.Omission {
	return spec.Omission{
		Reason: "period", Parameter: "since",
		Detail: fmt.Sprintf("Retention has dropped the events before %v from the database. To read them from the archive, give an earlier start.", s),
	}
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
	period, _, err := db.positionRangeFor(ctx, &EventsFilter{Since: since, Until: until, AcrossGaps: true}, 0)
	if err == nil {
		gaps, err = db.gaps(ctx, period.Low, period.High)
	}
	return gapOmissions(gaps), stmt.Wrap(err, "find the gaps of a period")
}

func gapOmissions(gaps [][2]eventstore.Position) (omitted []spec.Omission) {
	for _, gap := range gaps {
		omitted = append(omitted, spec.Omission{Reason: "gap", Detail: fmt.Sprintf("Positions %d to %d are missing from the log.", gap[0], gap[1])})
	}
	return omitted
}

// Dropped says if events from a position and a time on are in neither the database nor the archive.
func (l *Log) Dropped(ctx context.Context, from eventstore.Position, since time.Time) ([]spec.Omission, error) {
	omitted, err := l.Unsearched(ctx, from, since, false)
	return omitted, stmt.Wrap(err, "find the beginning of the history")
}

// Unsearched says what a search leaves out before its start. byDefault means that the caller has not chosen that start.
func (l *Log) Unsearched(ctx context.Context, from eventstore.Position, since time.Time, byDefault bool) (_ []spec.Omission, err error) {
	var start historyStart
	if l.primary != nil {
		start, err = l.primary.logStart(ctx)
	}
	if err == nil && (l.primary == nil || start.cuts(from, since)) {
		_, err = l.readArchive(ctx, func(a *Archive) (err error) {
			start, err = a.start(start)
			return err
		})
	}
	switch {
	case err != nil:
		return nil, err
	case start.cuts(from, since):
		return []spec.Omission{start.dropped()}, nil
	case byDefault && !since.IsZero() && (start.position > 1 || !start.at.IsZero() && start.at.Before(since)):
		older := "older messages"
		if start.position > 1 && l.archive != nil {
			older += ", including those that retention has left to the archive"
		}
		detail := fmt.Sprintf("By default, the search goes back to %s. Give an earlier start to find %s.", since.UTC().Format(time.RFC3339), older)
		return []spec.Omission{{Reason: "period", Parameter: "since", Detail: detail}}, nil
	}
	return nil, nil
}
