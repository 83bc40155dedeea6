package history

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/eventstore/readbudget"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// LogReader reads the log in order, or in reverse order, piece by piece.
type LogReader struct {
	log                 *Log
	view                *View // where the next events are read: in the archive, or on the primary or the replica
	filter              EventsFilter
	channels            []domain.ChannelID
	eventsLeft          int               // how many more events the reader may return
	remaining           Range             // positions that are still to be read
	maxRemaining        int64             // the greatest size that remaining has had, against which progress is measured
	endPosition         domain.Position   // end of the log when ReadLog was called; readable once earlier transactions have ended
	mayAwaitOpenTx      bool              // open transactions may hold some events back
	scanWindow          Range             // the range of log positions that one filtered query scans
	candidates          []domain.Position // the only events of the window that may match; nil: any
	indexCandidateCount int               // number of candidate events that the key index has returned so far
	windowWasCheap      bool              // the current position range was cheap to scan, so the page may continue past it
	nextRowLimit        int               // how many rows to ask for next
	maxBytes            int               // bytes that the next chunk may have
	filterMessage       *record.Creation  // the message whose events the filter selects, if any
	withoutArchive      bool              // when filtering by message: see Period
	historyCursor       request.Cursor    // when filtering by message: the last event read from its history
	pendingRestoreEvent *record.Event     // a pending log.restored event, which a tailing reader gets despite its filter
	row                 eventScanner      // scan buffer, reused for every row

	chunkFrom domain.Position // where the current forward read of the database has begun
	scanned   []*record.Event // what the last scan of the archive has found, and Next has yet to return
	scannedTo domain.Position // where that scan has ended
	scannedAt time.Time       // roughly the time of that position

	// hidesScanEnd means that neither a cursor nor a progress report may name that position. It would tell a reader of one
	// channel where others have a key.
	hidesScanEnd bool

	archiveFollows bool // after the remaining positions, the reader has yet to locate those in the archive
}

// ReadLog begins to read the log up to its current end.
func (l *Log) ReadLog(ctx context.Context, f EventsFilter) (*LogReader, error) {
	f.defersArchive = f.Backwards && f.Limit > 0 && !f.AcrossGaps // gaps that it passes have to be reported first
	r, period, err := l.openLog(ctx, f)
	if err != nil {
		return nil, err
	}
	f.omit(period.Omitted)
	f.omit(gapOmissions(period.Gaps))
	return r, nil
}

// locateForReader calls locate with the view in which a reader of the filter finds its events, possibly more than once.
func (l *Log) locateForReader(ctx context.Context, f *EventsFilter, locate func(*View, reach) error) error {
	switch {
	case !f.WithArchive:
		return locate(l.primary.View(), logOnly)
	case f.Kept:
		return locate(l.primary.View(), archiveIfNamed)
	}
	return l.ReadOnPrimary(ctx, func(v *View) error { return locate(v, archiveIfNamed) })
}

func (l *Log) newLogReader(f EventsFilter, p Period) *LogReader {
	return &LogReader{
		log: l, view: &View{db: l.primary, boundary: p.boundary}, filter: f, eventsLeft: cmp.Or(f.Limit, math.MaxInt),
		remaining: p.Range, endPosition: p.end, nextRowLimit: firstChunkRows, maxBytes: maxChunkBytes, scanWindow: Range{1, 0},
		withoutArchive: p.withoutArchive, archiveFollows: p.ArchiveFollows,
	}
}

func (l *Log) openLog(ctx context.Context, f EventsFilter) (_ *LogReader, period Period, err error) {
	after, err := CheckFilter(&f)
	if err != nil {
		return nil, period, err
	}
	err = l.locateForReader(ctx, &f, func(v *View, how reach) error {
		period, err = v.locate(ctx, f, after, how)
		return err
	})
	if err != nil {
		return nil, period, stmt.Wrap(err, "read the log")
	}
	r := l.newLogReader(f, period)
	r.mayAwaitOpenTx = r.remaining.High < r.endPosition && !f.Follow
	if r.mayAwaitOpenTx && f.Backwards {
		err = r.awaitOpenTransactions(ctx)
	} else {
		err = r.chooseServer(ctx)
	}
	if err == nil && (f.From > 0 || after > 0) {
		err = r.findRestoreEvent(ctx)
	}
	return r, period, stmt.Wrap(err, "read the log")
}

// chooseServer selects the server that returns the next events: the standby or the primary. It also looks up the
// channels of the filter again, because a new channel may have the name.
func (r *LogReader) chooseServer(ctx context.Context) error {
	return r.log.ReadDatabase(ctx, func(db *Database) (err error) {
		r.view.db = db
		r.channels, err = db.ChannelsNamed(ctx, r.filter.Channel)
		return err
	})
}

// Done reports whether everything was read, up to the end of the log when ReadLog was called,
// or up to the limit.
func (r *LogReader) Done() bool {
	return (r.remaining.Empty() && !r.mayAwaitOpenTx && !r.archiveFollows) || r.eventsLeft <= 0
}

// awaitOpenTransactions waits for open transactions. After that, the reader can read up to the end.
func (r *LogReader) awaitOpenTransactions(ctx context.Context) error {
	settled, err := r.log.primary.Store.Settle(ctx, r.endPosition, r.filter.Until, r.log.primary.OpenTxTimeout)
	if err != nil {
		return err
	}
	durable, err := r.log.primary.Store.DurablePosition(ctx)
	if err != nil {
		return err
	}
	r.remaining.High = min(settled, durable, r.endPosition)
	r.mayAwaitOpenTx = false
	return r.chooseServer(ctx)
}

// Complete reports whether no more events can match, even if the log grows.
func (r *LogReader) Complete() bool {
	return r.eventsLeft <= 0 || r.filter.Backwards || (r.filter.To > 0 && r.remaining.Low > r.filter.To)
}

// Settled returns the upper bound of the reader's range of log positions, which Extend can raise.
func (r *LogReader) Settled() domain.Position { return r.remaining.High }

// Extend moves the end of the reader's range to a newer settled position, up to which no transaction can still add
// events.
func (r *LogReader) Extend(ctx context.Context, settled domain.Position) error {
	r.remaining.High = max(r.remaining.High, settled)
	if r.filter.To > 0 {
		r.remaining.High = min(r.remaining.High, r.filter.To)
	}
	err := r.chooseServer(ctx)
	if err == nil {
		err = r.findRestoreEvent(ctx)
	}
	return stmt.Wrap(err, "read the log")
}

// Next reads the next events, and calls visit for each. An event is valid until visit
// returns. There may be no event, because each call reads only a bounded part of the log.
func (r *LogReader) Next(ctx context.Context, visit func(*record.Event)) error {
	if r.remaining.Empty() && r.archiveFollows && !r.Done() {
		if err := r.continueInArchive(ctx); err != nil {
			return err
		}
	}
	r.reportProgress(ctx)
	low := r.remaining.Low
	inOrder := func(e *record.Event) {
		r.emitRestoreEvent(e.Position, visit)
		visit(e)
	}
	err := r.readMore(ctx, low, inOrder)
	if r.view.db.isReplicaFailure(ctx, err) { // if the replica fails, resume on the primary after the last event
		r.view.db = r.log.primary
		err = r.readMore(ctx, low, inOrder)
	}
	r.emitRestoreEvent(r.remaining.Low, visit)
	return stmt.Wrap(err, "read the log")
}

func (r *LogReader) reportProgress(ctx context.Context) {
	if r.hidesScanEnd && r.nextIsArchived() {
		return
	}
	left := max(0, int64(r.remaining.High-r.remaining.Low)+1)
	r.maxRemaining = max(r.maxRemaining, left)
	progress.Report(ctx, progress.Step{Name: StepAt("reading the log", r.scannedAt), Done: r.maxRemaining - left, Total: r.maxRemaining})
}

// readMore reads the next events, first waiting for open transactions if necessary. The low argument is the position at
// which the current call to Next began.
func (r *LogReader) readMore(ctx context.Context, low domain.Position, visit func(*record.Event)) (err error) {
	if r.remaining.Empty() && !r.Done() {
		if err := r.awaitOpenTransactions(ctx); err != nil {
			return err
		}
	}
	switch {
	case r.Done():
	case r.filter.MessageID != 0:
		return r.readMessageHistory(ctx, visit)
	case r.nextIsArchived():
		return r.readArchivedChunk(ctx, visit)
	case r.followsRetention():
		err = r.readChunkOrTurnToArchive(ctx, visit)
	default:
		err = r.readNextChunk(ctx, visit)
		if err == nil && r.filter.Backwards && r.filter.WithArchive && !r.filter.Kept { // retention may have overtaken the reader
			err = r.view.db.checkNotBeforeLogStart(ctx, r.lastRead())
		}
	}
	if err == nil && !r.filter.Backwards && !r.filter.Kept {
		if !r.followsRetention() {
			err = r.view.db.checkNotBeforeLogStart(ctx, low)
		}
		if err == nil && !r.filter.AcrossGaps {
			err = r.view.db.checkGaps(ctx, low, low)
		}
	}
	return err
}

func (r *LogReader) readNextChunk(ctx context.Context, visit func(*record.Event)) (err error) {
	if r.isScanning() {
		ctx = r.view.ScanContext(ctx)
	}
	if r.scanWindow.Empty() {
		if err := r.openWindow(ctx); err != nil || r.scanWindow.Empty() {
			r.scanWindow = Range{1, 0} // leave the window empty, so that the next call opens a new one
			return err
		}
	}
	limit := min(r.nextRowLimit, r.eventsLeft, readbudget.PageBytes(ctx, maxChunkBytes)/minEventBytes)
	c, err := r.readChunk(ctx, limit, visit)
	if err != nil && c.eventCount == 0 {
		return err
	}
	r.eventsLeft -= c.eventCount
	r.nextRowLimit = c.nextRowLimit(r.nextRowLimit, readbudget.PageBytes(ctx, targetChunkBytes))
	switch {
	case err != nil || c.truncated || c.eventCount == limit: // there may be more events
	case r.filter.Backwards:
		c.last = r.scanWindow.Low
	default:
		c.last = r.scanWindow.High
	}
	r.advanceTo(c.last)
	return err
}

// openWindow chooses the events that the next statements read. The window stays empty if an index has ruled out all
// events of a range.
func (r *LogReader) openWindow(ctx context.Context) (err error) {
	f := &r.filter
	p := SearchRange{Range: Range{max(r.remaining.Low, r.view.boundary), r.remaining.High}}
	// Fetch more index candidates each time, in case the other conditions reject most of them.
	enough := min(max(r.eventsLeft, r.indexCandidateCount), maxChunkEvents)
	switch s := (KeyIndexQuery{f.RoutingKey, f.DedupID, r.channels}); {
	case s.HasKeyOrDedupID() || (f.Channel != "" && !f.matchesOnlyBatchEvents()):
		p, err = r.view.db.SearchKeyIndex(ctx, s, p.Range, f.Backwards, enough)
	case f.hasIndexedKind():
		p, err = r.view.db.searchKindIndex(ctx, f.Kinds[0], p.Range, enough)
	}
	if err != nil {
		return err
	}
	if p.Indexed {
		r.indexCandidateCount += len(p.candidates)
		r.windowWasCheap = r.indexCandidateCount < maxWindowEvents
		r.openIndexedWindow(p)
		return nil
	}
	part, err := r.view.db.LimitPartitionSpan(ctx, p.Range, f.Backwards)
	r.scanWindow = part
	r.candidates = nil
	if err == nil && f.isSelective() {
		r.scanWindow, err = r.nextWindow(ctx, part)
	}
	r.windowWasCheap = r.scanWindow == part && part != r.remaining
	return err
}

// openIndexedWindow skips to the first candidate event that the key index returned in p, and restricts the next reads to
// those candidates.
func (r *LogReader) openIndexedWindow(p SearchRange) {
	switch {
	case len(p.candidates) == 0 && r.filter.Backwards:
		r.remaining.High = p.Low - 1
	case len(p.candidates) == 0:
		r.remaining.Low = p.High + 1
	case r.filter.Backwards:
		r.scanWindow, r.candidates = p.RangeAndCandidates()
		r.remaining.High = r.scanWindow.High
	default:
		r.scanWindow, r.candidates = p.RangeAndCandidates()
		r.remaining.Low = r.scanWindow.Low
	}
}

// advanceTo notes that all positions up to last were read. In reverse order, these are the
// positions down to last.
func (r *LogReader) advanceTo(last domain.Position) {
	if r.filter.Backwards {
		r.remaining.High = last - 1
		r.scanWindow.High = last - 1
	} else {
		r.remaining.Low = last + 1
		r.scanWindow.Low = last + 1
	}
}

// lastRead returns the last position that was read.
func (r *LogReader) lastRead() domain.Position {
	if r.filter.Backwards {
		return r.remaining.High + 1
	}
	return r.remaining.Low - 1
}

// readMessageHistory reads the next events of a message's history.
func (r *LogReader) readMessageHistory(ctx context.Context, visit func(*record.Event)) (err error) {
	if r.filterMessage == nil {
		err = r.onMessageSource(ctx, func(v *View) (err error) {
			r.filterMessage, err = v.findCreation(ctx, r.filter.MessageID)
			if err == nil && r.filterMessage == nil {
				err = v.CheckRetained(ctx, domain.Position(r.filter.MessageID))
			}
			return err
		})
	}
	if err != nil {
		return err
	}
	if r.filterMessage == nil {
		r.remaining.Low = r.remaining.High + 1
		return nil
	}
	if r.filter.Backwards {
		return r.historyBackwards(ctx, visit)
	}
	var (
		page []record.Event
		next string
	)
	err = r.onMessageSource(ctx, func(v *View) (err error) {
		page, next, err = v.MessageEvents(ctx, r.filterMessage, r.historyCursor, request.MaxLimit)
		return err
	})
	if err != nil {
		return err
	}
	for i := range page {
		e := &page[i]
		switch {
		case e.Position > r.remaining.High || r.eventsLeft <= 0:
			next = ""
		case e.Position < r.remaining.Low:
			r.historyCursor = request.Cursor(e.Position)
		default:
			r.historyCursor = request.Cursor(e.Position)
			if FilterMatches(&r.filter, e) {
				r.eventsLeft--
				r.advanceTo(e.Position)
				visit(e)
			}
		}
	}
	if next == "" && r.eventsLeft > 0 {
		r.remaining.Low = r.remaining.High + 1
	}
	return nil
}

// historyBackwards visits a message's latest matching events, newest first. A history can only be read forwards, so it
// reads all of it and keeps the tail.
func (r *LogReader) historyBackwards(ctx context.Context, visit func(*record.Event)) error {
	var last []record.Event // the newest events that match
	keep := min(r.eventsLeft, request.MaxLimit)
	err := r.onMessageSource(ctx, func(v *View) error {
		last = nil
		return v.EachEvent(ctx, r.filterMessage, func(e record.Event) bool {
			if e.Position >= r.remaining.Low && e.Position <= r.remaining.High && FilterMatches(&r.filter, &e) {
				if last = append(last, e); len(last) > 2*keep {
					last = slices.Clone(last[len(last)-keep:])
				}
			}
			return e.Position < r.remaining.High
		})
	})
	if err != nil {
		return err
	}
	last = last[max(0, len(last)-keep):]
	slices.Reverse(last)
	for i := range last {
		visit(&last[i])
	}
	r.eventsLeft -= len(last)
	if len(last) < keep {
		r.remaining.High = r.remaining.Low - 1
	} else {
		r.advanceTo(last[len(last)-1].Position)
	}
	return nil
}

// findRestoreEventSQL finds the first log.restored or log.advanced event that may follow the loss of the event just
// before position $1.
const findRestoreEventSQL = `-- queries.findRestoreEvent
select coalesce(min(e.position), 0)
from (select * from leat_core.log_notes('log.restored', $1::bigint - 1) union all select * from leat_core.log_notes('log.advanced', $1::bigint - 1)) e
where (select greatest(h.restored, h.advanced) from leat.home h) >= $1
  and (e.data ->> 'lastPosition')::bigint < $1 - 1`

// findRestoreEvent checks whether a reader that tails the log has read events that a database restore has since lost. If so,
// it saves the log.restored event, so that the reader gets it even though its filter excludes it.
func (r *LogReader) findRestoreEvent(ctx context.Context) error {
	if f := &r.filter; !f.Follow || f.Backwards || (!f.isSelective() && f.MessageID == 0) {
		return nil
	}
	var at domain.Position
	if err := r.log.primary.Pool.QueryRow(ctx, findRestoreEventSQL, pgx.QueryExecModeCacheDescribe, r.remaining.Low).Scan(&at); err != nil || at == 0 {
		return err
	}
	unfiltered := LogReader{view: r.log.primary.View(), scanWindow: Range{at, at}, maxBytes: maxChunkBytes}
	_, err := unfiltered.readChunk(ctx, 1, func(e *record.Event) {
		if r.filter.MessageID != 0 || !FilterMatches(&r.filter, e) {
			r.pendingRestoreEvent = new(record.CloneEvent(e))
		}
	})
	return err
}

// emitRestoreEvent passes the pending database restore event, if any, to visit once, provided that it precedes the given
// position.
func (r *LogReader) emitRestoreEvent(next domain.Position, visit func(*record.Event)) {
	if r.pendingRestoreEvent != nil && r.pendingRestoreEvent.Position < next {
		visit(r.pendingRestoreEvent)
		r.pendingRestoreEvent = nil
	}
}
