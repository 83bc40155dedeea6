package history

import (
	"context"
	"errors"
	"time"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/eventstore/wire"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// followsRetention reports whether the reader turns to the archive if retention overtakes it.
func (r *LogReader) followsRetention() bool {
	return r.filter.WithArchive && !r.filter.Kept && r.log.archive != nil
}

// mustBeRetained returns the position that the database must still have for the next chunk to be complete, or nil. The
// statement that reads the chunk checks this, because afterwards the caller already has the events beyond the hole.
func (r *LogReader) mustBeRetained() *domain.Position {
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
	begin, err := r.view.db.Begin(ctx)
	if err == nil && lowest >= begin {
		return nil
	}
	r.remaining = unread
	r.scanWindow = Range{1, 0}
	r.windowWasCheap = true
	if err != nil {
		return err
	}
	r.view.boundary = begin
	return r.log.ReadOnPrimary(ctx, func(v *View) error { return v.CheckRetained(ctx, unread.Low) }) // the archive may begin later
}

// continueInArchive turns a reverse reader that has passed the beginning of the log into one of the older events.
func (r *LogReader) continueInArchive(ctx context.Context) error {
	rest := r.filter
	rest.Cursor = CursorAt(&rest, r.lastRead())
	rest.Limit = r.eventsLeft
	older, err := r.log.ReadLog(ctx, rest)
	if err == nil {
		*r = *older
	}
	return err
}

// nextIsArchived reports whether the next position to read is before the log's beginning.
func (r *LogReader) nextIsArchived() bool {
	if r.filter.Backwards {
		return r.view.isArchived(r.remaining.High)
	}
	return r.view.isArchived(r.remaining.Low)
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
	clear(r.scanned[:n]) // lets go of their memory
	r.scanned = r.scanned[n:]
	r.eventsLeft -= n
	if len(r.scanned) == 0 {
		r.scanned = nil
		r.advanceTo(r.scannedTo)
	}
	r.scanWindow, r.windowWasCheap = Range{1, 0}, !r.nextIsArchived() || r.hidesScanEnd
	if !r.nextIsArchived() {
		r.scannedAt = time.Time{}
	}
	return nil
}

// ReadAheadBytes returns the memory of the events that the reader has taken from the archive, and Next has yet to return.
func (r *LogReader) ReadAheadBytes() (bytes int) {
	for _, e := range r.scanned {
		bytes += record.VariableSizeBytes(e) + record.DecodedEventBytes
	}
	return bytes
}

// scanArchive returns the matching events of a bounded part of the archive, and the last position of that part. It fails
// with errArchiveErasing at an event that a pending erasure may change.
func (r *LogReader) scanArchive(ctx context.Context) (events []*record.Event, last domain.Position, err error) {
	f := &r.filter
	maxBytes := min(r.maxBytes, max(targetChunkBytes, request.PageBytes(ctx)))
	found, err := r.log.readArchive(archive.AsScan(ctx), func(a *Archive) error {
		r.view.boundary = a.End + 1 // retention may have moved it
		step, err := a.Files.Step(f.archiveQuery(), r.remaining.Low, min(r.remaining.High, a.End), f.Backwards, maxWindowEvents)
		if err != nil {
			return err
		}
		r.hidesScanEnd = f.Channel != "" && (f.RoutingKey != nil && *f.RoutingKey != "" || f.DedupID != "") && !step.Unfiltered
		size := 0
		events = nil
		last = step.High
		if f.Backwards {
			last = step.Low
		}
		_, err = step.Each(f.Backwards, func(w *wire.Event) (bool, error) {
			if e := record.FromWire(w); FilterMatches(f, e) {
				if err := a.checkNotErasing(w); err != nil {
					return false, err
				}
				if f.WithoutPayload {
					e.Payload = nil
				}
				events = append(events, e)
				size = size + record.VariableSizeBytes(e) + record.DecodedEventBytes
			}
			if len(events) < r.eventsLeft && size < maxBytes {
				return true, nil
			}
			last = w.Position
			return false, nil
		})
		r.scannedAt = a.Files.TimeNear(last)
		return err
	})
	if err == nil && !found {
		err = eventsGoneError(r.view.boundary)
	}
	return events, last, err
}

// onMessageSource runs a query about the filter's message where its history is.
func (r *LogReader) onMessageSource(ctx context.Context, ask func(*View) error) error {
	if r.view.boundary == 0 {
		return ask(r.view)
	}
	return r.log.ReadOnPrimary(ctx, func(v *View) error {
		if !r.withoutArchive {
			v.ShowEvents()
		}
		if err := ask(v); err != nil || !v.wantsArchive {
			return err
		}
		_, err := v.OpenArchive() // it is too late for a note, so the archive's error is the result
		return err
	})
}
