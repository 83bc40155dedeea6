package history

import (
	"cmp"
	"context"
	"errors"
	"time"

	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
	"leat/eventstore/wire"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// start returns where the archive begins, or the given start of the log if the archive has nothing older.
func (a *Archive) start(ofLog historyStart) (historyStart, error) {
	if a.Files.First > a.End {
		return ofLog, nil
	}
	at, err := a.Files.FirstAt()
	return historyStart{a.Files.First, at}, err
}

// chooseRange sets the positions that the reader covers in the archive and in the database.
func (r *LogReader) chooseRange(ctx context.Context, after eventstore.Position) (err error) {
	live := r.filter
	old := Range{1, 0}
	if live.WithArchive {
		if old, err = r.archivedRange(ctx, after); err != nil {
			return err
		}
		if !live.Backwards && after >= live.From { // earlier pages may have come from the archive
			live.From = 0
		}
	}
	switch {
	case r.logBegin == 0:
	case live.MessageID != 0: // the database cannot tell the positions of archived times
		live.Since, live.Until = time.Time{}, time.Time{}
	case old.High < r.logBegin-1 || live.To == old.High || live.Backwards && after == r.logBegin:
		r.remaining = old
		r.endPosition = old.High
		return nil
	default:
		live.From = 0
		if !live.Backwards {
			after = 0
		}
	}
	r.remaining, r.endPosition, err = r.log.primary.positionRangeFor(ctx, &live, after)
	if !old.Empty() {
		r.remaining.Low = old.Low
	}
	return err
}

// archivedRange returns the positions to read from the archive, and reports those that the reader will leave out. It sets
// r.logBegin if the reader uses the archive. That takes a request that names a time or position before the log: other
// requests must not become slow, or depend on the archive, when retention runs.
func (r *LogReader) archivedRange(ctx context.Context, after eventstore.Position) (old Range, err error) {
	f := r.filter
	old = Range{1, 0}
	switch {
	case after > 0 && !f.Backwards:
		f.From = max(f.From, after+1)
	case after > 1:
		f.To = min(cmp.Or(f.To, after), after-1)
	}
	start, err := r.log.primary.logStart(ctx)
	if err != nil {
		return old, err
	}
	if f.MessageID != 0 { // a message has its whole history, or is refused
		if r.log.archive != nil && !f.Kept && eventstore.Position(f.MessageID) < start.position {
			r.logBegin = start.position
			err = r.reportArchivedGapsOfMessage(ctx)
		}
		return old, err
	}
	byPosition := f.startsBeforeLog(start.position, 0)
	if !byPosition && !start.cuts(f.From, f.Since) {
		return old, nil
	}
	byTime := !f.Since.IsZero() || !f.Until.IsZero() && !f.Until.After(start.at)
	switch {
	case f.Kept:
		f.omit(start.dropped())
		return old, nil
	case r.log.archive != nil && !byPosition && !byTime:
		f.omit(start.unread())
		return old, nil
	}
	_, err = r.log.readArchive(ctx, func(a *Archive) (err error) {
		r.logBegin = a.End + 1
		if old, r.archivedGaps, err = a.rangeAndGaps(f); err == nil {
			start, err = a.start(start)
		}
		return err
	})
	if err == nil && len(r.archivedGaps) > 0 && !f.AcrossGaps {
		err = gapError(r.archivedGaps[0])
	}
	if err == nil && start.cuts(f.From, f.Since) {
		f.omit(start.dropped())
	}
	return old, err
}

// rangeAndGaps returns the positions in which a filter's events can lie, and the gaps among them. It looks up the positions
// of times only if there are gaps, because a scan skips the files of other periods anyway.
func (a *Archive) rangeAndGaps(f EventsFilter) (Range, [][2]eventstore.Position, error) {
	if len(a.Files.Missing(f.From, a.End)) == 0 {
		f.Since, f.Until = time.Time{}, time.Time{}
	}
	all, err := a.searchablePositions(&f)
	return all, a.Files.Missing(all.Low, all.High), err
}

// followsRetention reports whether the reader turns to the archive if retention overtakes it.
func (r *LogReader) followsRetention() bool {
	return r.filter.WithArchive && !r.filter.Kept && r.log.archive != nil
}

// atOneBoundary calls prepare, which divides the reader's range between the archive and the database. If retention moves
// the boundary meanwhile, it starts over. Only the omissions of the last attempt are reported.
func (r *LogReader) atOneBoundary(ctx context.Context, prepare func() error) error {
	if !r.followsRetention() {
		return prepare()
	}
	var omitted []spec.Omission
	fresh := *r
	err := r.log.primary.withBoundary(ctx, func(eventstore.Position) error {
		*r = fresh
		omitted = nil
		r.filter.OnOmitted = func(o spec.Omission) { omitted = append(omitted, o) }
		return prepare()
	})
	r.filter.OnOmitted = fresh.filter.OnOmitted
	for _, o := range omitted {
		r.filter.omit(o)
	}
	return err
}

// mustBeRetained returns the position that the database must still have for the next chunk to be complete, or nil. The
// statement that reads the chunk checks this, because afterwards the caller already has the events beyond the hole.
func (r *LogReader) mustBeRetained() *eventstore.Position {
	switch {
	case !r.followsRetention():
		return nil
	case r.filter.Backwards:
		return &r.scanWindow.Low
	default:
		return &r.chunkFrom
	}
}

// readChunkOrTurnToArchive reads the next events from the database. If retention has taken some of them, it reads none, and
// moves the reader's boundary, so that they come from the archive.
func (r *LogReader) readChunkOrTurnToArchive(ctx context.Context, visit func(*record.Event)) error {
	unread := r.remaining
	eventsLeft := r.eventsLeft
	r.chunkFrom = unread.Low
	if err := r.readNextChunk(ctx, visit); err != nil || r.eventsLeft < eventsLeft {
		return err
	}
	lowest := unread.Low
	if r.filter.Backwards {
		lowest = r.lastRead()
	}
	begin, err := r.currentServer.Begin(ctx)
	if err == nil && lowest >= begin {
		return nil
	}
	r.remaining = unread
	r.scanWindow = Range{1, 0}
	r.windowWasCheap = true
	if err != nil {
		return err
	}
	r.logBegin = begin
	return r.log.ReadOnPrimary(ctx, func(v *View) error { return v.CheckRetained(ctx, unread.Low) }) // the archive may begin later
}

// nextIsArchived reports whether the next position to read is before the log's beginning.
func (r *LogReader) nextIsArchived() bool {
	if r.filter.Backwards {
		return r.remaining.High < r.logBegin
	}
	return r.remaining.Low < r.logBegin
}

var errArchiveErasing = &eventstore.Error{
	Code: eventstore.Busy, Index: -1, RetryAfter: time.Second,
	Message: "An erasure has yet to reach the archive; try again soon. If this lasts, the broker's status says why.",
}

// archivedChunkEvents is how many events Next returns from the archive. A scan finds many more, because each has to fetch
// the manifest, but the caller's buffers should stay small.
const archivedChunkEvents = 1024

// readArchivedChunk reads the next events from the archive. It waits some seconds for erasures to reach the files.
func (r *LogReader) readArchivedChunk(ctx context.Context, visit func(*record.Event)) error {
	if len(r.scanned) == 0 {
		deadline := time.Now().Add(r.log.primary.OpenTxTimeout)
		events, last, err := r.scanArchive(ctx)
		for errors.Is(err, errArchiveErasing) && time.Now().Before(deadline) && supervise.Sleep(ctx, 200*time.Millisecond) {
			events, last, err = r.scanArchive(ctx)
		}
		if err != nil {
			return err
		}
		r.scanned = events
		r.scannedTo = last
	}
	n := min(len(r.scanned), archivedChunkEvents)
	for _, e := range r.scanned[:n] {
		visit(e)
		r.advanceTo(e.Position)
	}
	r.scanned = r.scanned[n:]
	r.eventsLeft -= n
	if len(r.scanned) == 0 {
		r.scanned = nil
		r.advanceTo(r.scannedTo)
	}
	r.scanWindow, r.windowWasCheap = Range{1, 0}, !r.nextIsArchived()
	return nil
}

// An erasure stays queued for as long as a file is damaged, although it has reached all others.
const archiveIsErasingSQL = `-- queries.archiveIsErasing
select exists (select from leat.archive_erasures x, leat.archiver a where leat_core.erasure_is_due(x.due_at) and a.damaged = '{}')`

// scanArchive returns the matching events of a bounded part of the archive, and the last position of that part.
func (r *LogReader) scanArchive(ctx context.Context) (events []*record.Event, last eventstore.Position, err error) {
	var erasing bool // read before the manifest, which then has the erasures that have left the queue
	if err := r.log.primary.Pool.QueryRow(ctx, archiveIsErasingSQL).Scan(&erasing); err != nil || erasing {
		return nil, 0, cmp.Or[error](err, errArchiveErasing)
	}
	f := &r.filter
	found, err := r.log.readArchive(ctx, func(a *Archive) error {
		r.logBegin = a.End + 1 // retention may have moved it
		low := r.remaining.Low
		high := min(r.remaining.High, a.End)
		scanned := 0
		size := 0
		events = nil
		last = high
		if f.Backwards {
			last = low
		}
		return a.Files.Scan(low, high, f.Backwards, f.Since, f.Until, f.Kinds, *cmp.Or(f.RoutingKey, new("")), func(w *wire.Event) (bool, error) {
			if e := record.FromWire(w); FilterMatches(f, e) {
				if e.Payload != nil && a.IsErased(eventstore.MessageID(e.Position)) {
					return false, errArchiveErasing
				}
				if f.WithoutPayload {
					e.Payload = nil
				}
				events = append(events, e)
				size = size + record.VariableSizeBytes(e) + record.DecodedEventBytes
			}
			scanned++
			if scanned < maxWindowEvents && len(events) < r.eventsLeft && size < min(r.maxBytes, request.MaxPageBytes) {
				return true, nil
			}
			last = w.Position
			return false, nil
		})
	})
	if err == nil && !found {
		err = eventsGoneError(r.logBegin)
	}
	return events, last, err
}

// onMessageSource runs a query about the filter's message where its history is.
func (r *LogReader) onMessageSource(ctx context.Context, ask func(*View) error) error {
	if r.logBegin == 0 {
		return ask(r.currentServer.View())
	}
	return r.log.ReadOnPrimary(ctx, ask)
}
