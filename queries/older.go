package queries

import (
	"context"
	"time"

	"leat/eventstore"
	"leat/eventstore/spec"
)

// olderEvents reads the archived part of a period from the newest event to the oldest. It serves a query that reads the
// rest of the period from the database with a statement of its own.
type olderEvents struct {
	reader  *LogReader
	unseen  eventstore.Position // the newest position that next has not visited
	omitted []spec.Omission     // what the whole period lacks, in either place
}

// readNewer calls inDatabase to read a period's events after a position, and returns a reader of the others.
func (l *eventLog) readNewer(ctx context.Context, f EventsFilter, inDatabase func(db *database, after eventstore.Position) error) (_ *olderEvents, err error) {
	o := &olderEvents{}
	f.Backwards = true
	f.AcrossGaps = true
	f.OnOmitted = func(omission spec.Omission) { o.omitted = append(o.omitted, omission) }
	if o.omitted, err = l.primary.gapsIn(ctx, f.Since, f.Until); err != nil {
		return nil, err
	}
	r := l.newLogReader(f)
	if r.remaining, err = r.archivedRange(ctx, 0); err != nil {
		return nil, err
	}
	o.reader = r
	o.unseen = r.remaining.high
	o.omitted = append(o.omitted, gapOmissions(r.archivedGaps)...)
	if err := inDatabase(l.primary, max(0, r.logBegin-1)); err != nil || o.done() {
		return o, err
	}
	return o, l.primary.checkNotBeforeLogStart(ctx, r.logBegin) // retention may have run meanwhile
}

// done reports whether all events were read.
func (o *olderEvents) done() bool { return o.reader.Done() }

// next visits the events in the next bounded part of the archive.
func (o *olderEvents) next(ctx context.Context, visit func(*Event)) error {
	return o.reader.Next(ctx, func(e *Event) {
		o.unseen = e.Position - 1
		visit(e)
	})
}

// passPeriod lets the reader continue beyond the start of the period, down to the beginning of the archive.
func (o *olderEvents) passPeriod() {
	o.reader.remaining = positionRange{1, o.unseen}
	o.reader.filter.Since = time.Time{}
	o.reader.scanned = nil
}

// narrow restricts further reads to some kinds of events.
func (o *olderEvents) narrow(kinds []eventstore.Kind) { o.reader.filter.Kinds = kinds }
