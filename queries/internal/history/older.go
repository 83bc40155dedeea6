package history

import (
	"context"
	"errors"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/record"
)

// OlderEvents reads the archived part of a period from the newest event to the oldest. It serves a query that reads the
// rest of the period from the database with a statement of its own.
type OlderEvents struct {
	reader  *LogReader
	unseen  domain.Position // the newest position that next has not visited
	Omitted []spec.Omission // what the whole period lacks, in either place
}

// ReadNewer calls inDatabase to read a period's events after a position, and returns a reader of the others. It may call
// inDatabase more than once. Without a start, the archive is opened only if inDatabase has not found enough, and is reported
// as omitted if it cannot be read.
func (l *Log) ReadNewer(
	ctx context.Context, f EventsFilter, inDatabase func(db *Database, after domain.Position) (enough bool, err error),
) (_ *OlderEvents, err error) {
	f.Backwards = true
	f.AcrossGaps = true
	f.WithArchive = true
	f.defersArchive = true
	var p Period
	err = l.locateForReader(ctx, &f, func(v *View, how reach) error {
		period := f
		if v.boundary == 0 { // an end before the log gives an empty page with a note, instead of an error
			period.To = 0
		}
		if p, err = v.locate(ctx, period, 0, how); err != nil {
			return err
		}
		enough, err := inDatabase(v.db, max(0, p.boundary-1))
		if err == nil && p.ArchiveFollows && !enough {
			v.optionalArchive()
			p.Omitted = v.Omitted()
		}
		p.ArchiveFollows = false
		return err
	})
	if err != nil {
		return nil, err
	}
	p.High = min(p.High, p.boundary-1)
	return &OlderEvents{reader: l.newLogReader(f, p), unseen: p.High, Omitted: append(p.Omitted, gapOmissions(p.Gaps)...)}, nil
}

// Done reports whether all events were read.
func (o *OlderEvents) Done() bool { return o.reader.Done() }

// Next visits the events in the next bounded part of the archive.
func (o *OlderEvents) Next(ctx context.Context, visit func(*record.Event)) error {
	return o.reader.Next(ctx, func(e *record.Event) {
		o.unseen = e.Position - 1
		visit(e)
	})
}

// PassPeriod lets the reader continue beyond the start of the period, down to the beginning of the archive.
func (o *OlderEvents) PassPeriod() {
	o.reader.remaining = Range{1, o.unseen}
	o.reader.filter.Since = time.Time{}
	o.reader.scanned = nil
}

// Narrow restricts further reads to some kinds of events.
func (o *OlderEvents) Narrow(kinds []domain.Kind) { o.reader.filter.Kinds = kinds }

// FirstLost returns the first position that is in neither the archive nor the database, or Infinity.
func (o *OlderEvents) FirstLost(ctx context.Context) (lost domain.Position, err error) {
	err = o.reader.log.ReadOnPrimary(ctx, func(v *View) error {
		if err := v.CheckRetained(ctx, 1); err != nil {
			return err
		}
		gaps, err := v.Gaps(ctx, 1, Infinity)
		lost = Infinity
		if len(gaps) > 0 {
			lost = gaps[0][0]
		}
		return err
	})
	if errors.Is(err, &domain.Error{Code: domain.EventsGone}) {
		return 1, nil
	}
	return lost, err
}
