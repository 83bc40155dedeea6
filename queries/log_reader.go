package queries

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// LogReader reads the log in order, or in reverse order, piece by piece.
type LogReader struct {
	log                 *eventLog
	currentServer       *database // where the next events are read: the primary or the replica
	filter              EventsFilter
	channels            []eventstore.ChannelID
	eventsLeft          int                   // how many more events the reader may return
	remaining           positionRange         // positions that are still to be read
	endPosition         eventstore.Position   // end of the log when ReadLog was called; readable once earlier transactions have ended
	mayAwaitOpenTx      bool                  // open transactions may hold some events back
	scanWindow          positionRange         // the range of log positions that one filtered query scans
	candidates          []eventstore.Position // the only events of the window that may match; nil: any
	indexCandidateCount int                   // number of candidate events that the key index has returned so far
	windowWasCheap      bool                  // the current position range was cheap to scan, so the page may continue past it
	nextRowLimit        int                   // how many rows to ask for next
	maxBytes            int                   // bytes that the next chunk may have
	filterMessage       *messageCreation      // the message whose events the filter selects, if any
	historyCursor       cursor                // when filtering by message: the last event read from its history
	pendingRestoreEvent *Event                // a pending log.restored event, which a tailing reader gets despite its filter
	row                 eventScanner          // scan buffer, reused for every row

	logBegin     eventstore.Position // positions before it are read from the archive; 0 if the reader does not use that
	archivedGaps [][2]eventstore.Position
	scanned      []*Event            // what the last scan of the archive has found, and Next has yet to return
	scannedTo    eventstore.Position // where that scan has ended
}

// ReadLog begins to read the log up to its current end.
func (l *eventLog) ReadLog(ctx context.Context, f EventsFilter) (*LogReader, error) {
	r, err := l.openLog(ctx, f)
	if err != nil {
		return nil, err
	}
	return r, r.reportGaps(ctx)
}

func (l *eventLog) newLogReader(f EventsFilter) *LogReader {
	return &LogReader{
		log: l, currentServer: l.primary, filter: f, eventsLeft: cmp.Or(f.Limit, math.MaxInt),
		nextRowLimit: firstChunkRows, maxBytes: maxChunkBytes, scanWindow: positionRange{1, 0},
	}
}

func (l *eventLog) openLog(ctx context.Context, f EventsFilter) (*LogReader, error) {
	after, err := checkFilter(&f)
	if err != nil {
		return nil, err
	}
	r := l.newLogReader(f)
	if err = r.chooseRange(ctx, after); err != nil {
		return nil, wrapPgError(err, "read the log")
	}
	r.mayAwaitOpenTx = r.remaining.high < r.endPosition && !f.Follow
	if r.mayAwaitOpenTx && f.Backwards {
		err = r.awaitOpenTransactions(ctx)
	} else {
		err = r.chooseServer(ctx)
	}
	if err == nil && (f.From > 0 || after > 0) {
		err = r.findRestoreEvent(ctx)
	}
	if err != nil {
		return nil, wrapPgError(err, "read the log")
	}
	return r, nil
}

// chooseServer selects the server that returns the next events: the standby or the primary. It also looks up the
// channels of the filter again, because a new channel may have the name.
func (r *LogReader) chooseServer(ctx context.Context) error {
	return r.log.runPreferringReplica(ctx, func(db *database) (err error) {
		r.currentServer = db
		r.channels, err = db.channelsNamed(ctx, r.filter.Channel)
		return err
	})
}

// Done reports whether everything was read, up to the end of the log when ReadLog was called,
// or up to the limit.
func (r *LogReader) Done() bool {
	return (r.remaining.empty() && !r.mayAwaitOpenTx) || r.eventsLeft <= 0
}

// awaitOpenTransactions waits for open transactions. After that, the reader can read up to the end.
func (r *LogReader) awaitOpenTransactions(ctx context.Context) error {
	settled, err := r.log.primary.store.Settle(ctx, r.endPosition, r.filter.Until, r.log.primary.openTxTimeout)
	if err != nil {
		return err
	}
	durable, err := r.log.primary.store.DurablePosition(ctx)
	if err != nil {
		return err
	}
	r.remaining.high, r.mayAwaitOpenTx = min(settled, durable, r.endPosition), false
	return r.chooseServer(ctx)
}

// Complete reports whether no more events can match, even if the log grows.
func (r *LogReader) Complete() bool {
	return r.eventsLeft <= 0 || r.filter.Backwards || (r.filter.To > 0 && r.remaining.low > r.filter.To)
}

// Settled returns the upper bound of the reader's range of log positions, which Extend can raise.
func (r *LogReader) Settled() eventstore.Position { return r.remaining.high }

// Extend moves the end of the reader's range to a newer settled position, up to which no transaction can still add
// events.
func (r *LogReader) Extend(ctx context.Context, settled eventstore.Position) error {
	r.remaining.high = max(r.remaining.high, settled)
	if r.filter.To > 0 {
		r.remaining.high = min(r.remaining.high, r.filter.To)
	}
	err := r.chooseServer(ctx)
	if err == nil {
		err = r.findRestoreEvent(ctx)
	}
	return wrapPgError(err, "read the log")
}

// Next reads the next events, and calls visit for each. An event is valid until visit
// returns. There may be no event, because each call reads only a bounded part of the log.
func (r *LogReader) Next(ctx context.Context, visit func(*Event)) error {
	low := r.remaining.low
	inOrder := func(e *Event) {
		r.emitRestoreEvent(e.Position, visit)
		visit(e)
	}
	err := r.readMore(ctx, low, inOrder)
	if r.currentServer.isReplicaFailure(ctx, err) { // if the replica fails, resume on the primary after the last event
		r.currentServer = r.log.primary
		err = r.readMore(ctx, low, inOrder)
	}
	r.emitRestoreEvent(r.remaining.low, visit)
	return wrapPgError(err, "read the log")
}

// readMore reads the next events, first waiting for open transactions if necessary. The low argument is the position at
// which the current call to Next began.
func (r *LogReader) readMore(ctx context.Context, low eventstore.Position, visit func(*Event)) (err error) {
	if r.remaining.empty() && !r.Done() {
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
	default:
		err = r.readNextChunk(ctx, visit)
		if err == nil && r.filter.Backwards && r.filter.WithArchive && !r.filter.Kept { // retention may have overtaken the reader
			err = r.currentServer.checkNotBeforeLogStart(ctx, r.lastRead())
		}
	}
	if err == nil && !r.filter.Backwards && !r.filter.Kept {
		if err = r.currentServer.checkNotBeforeLogStart(ctx, low); err == nil && !r.filter.AcrossGaps {
			err = r.currentServer.checkGaps(ctx, low, low)
		}
	}
	return err
}

func (r *LogReader) readNextChunk(ctx context.Context, visit func(*Event)) (err error) {
	if r.scanWindow.empty() {
		if err := r.openWindow(ctx); err != nil || r.scanWindow.empty() {
			r.scanWindow = positionRange{1, 0} // leave the window empty, so that the next call opens a new one
			return err
		}
	}
	limit := min(r.nextRowLimit, r.eventsLeft)
	c, err := r.readChunk(ctx, limit, visit)
	if err != nil && c.eventCount == 0 {
		return err
	}
	r.eventsLeft -= c.eventCount
	r.nextRowLimit = c.nextRowLimit(r.nextRowLimit)
	switch {
	case err != nil || c.truncated || c.eventCount == limit: // there may be more events
	case r.filter.Backwards:
		c.last = r.scanWindow.low
	default:
		c.last = r.scanWindow.high
	}
	r.advanceTo(c.last)
	return err
}

// openWindow chooses the events that the next statements read. The window stays empty if the key index has ruled out all
// events of a range.
func (r *LogReader) openWindow(ctx context.Context) (err error) {
	f := &r.filter
	p := searchRange{positionRange: positionRange{max(r.remaining.low, r.logBegin), r.remaining.high}}
	if s := (keyIndexQuery{f.RoutingKey, f.DedupID, r.channels}); s.hasKeyOrDedupID() || (f.Channel != "" && !f.matchesOnlyBatchEvents()) {
		// Fetch more index candidates each time, in case the other conditions reject most of them.
		if p, err = r.currentServer.searchKeyIndex(ctx, s, p.positionRange, f.Backwards, min(max(r.eventsLeft, r.indexCandidateCount), maxChunkEvents)); err != nil {
			return err
		}
	}
	if p.indexed {
		r.indexCandidateCount += len(p.candidates)
		r.windowWasCheap = r.indexCandidateCount < maxWindowEvents
		r.openIndexedWindow(p)
		return nil
	}
	part, err := r.currentServer.limitPartitionSpan(ctx, p.positionRange, f.Backwards)
	if r.scanWindow, r.candidates = part, nil; err == nil && f.isSelective() {
		r.scanWindow, err = r.nextWindow(ctx, part)
	}
	r.windowWasCheap = r.scanWindow == part && part != r.remaining
	return err
}

// openIndexedWindow skips to the first candidate event that the key index returned in p, and restricts the next reads to
// those candidates.
func (r *LogReader) openIndexedWindow(p searchRange) {
	switch {
	case len(p.candidates) == 0 && r.filter.Backwards:
		r.remaining.high = p.low - 1
	case len(p.candidates) == 0:
		r.remaining.low = p.high + 1
	case r.filter.Backwards:
		r.scanWindow, r.candidates = p.rangeAndCandidates()
		r.remaining.high = r.scanWindow.high
	default:
		r.scanWindow, r.candidates = p.rangeAndCandidates()
		r.remaining.low = r.scanWindow.low
	}
}

// advanceTo notes that all positions up to last were read. In reverse order, these are the
// positions down to last.
func (r *LogReader) advanceTo(last eventstore.Position) {
	if r.filter.Backwards {
		r.remaining.high, r.scanWindow.high = last-1, last-1
	} else {
		r.remaining.low, r.scanWindow.low = last+1, last+1
	}
}

// lastRead returns the last position that was read.
func (r *LogReader) lastRead() eventstore.Position {
	if r.filter.Backwards {
		return r.remaining.high + 1
	}
	return r.remaining.low - 1
}

// readMessageHistory reads the next events of a message's history.
func (r *LogReader) readMessageHistory(ctx context.Context, visit func(*Event)) (err error) {
	if r.filterMessage == nil {
		err = r.onMessageSource(ctx, func(v *logView) (err error) {
			r.filterMessage, err = v.findCreation(ctx, r.filter.MessageID)
			if err == nil && r.filterMessage == nil {
				err = v.checkRetained(ctx, eventstore.Position(r.filter.MessageID))
			}
			return err
		})
	}
	if err != nil {
		return err
	}
	if r.filterMessage == nil {
		r.remaining.low = r.remaining.high + 1
		return nil
	}
	if r.filter.Backwards {
		return r.historyBackwards(ctx, visit)
	}
	var (
		page []Event
		next string
	)
	err = r.onMessageSource(ctx, func(v *logView) (err error) {
		page, next, err = v.messageEvents(ctx, r.filterMessage, r.historyCursor, MaxLimit)
		return err
	})
	if err != nil {
		return err
	}
	for i := range page {
		e := &page[i]
		switch {
		case e.Position > r.remaining.high || r.eventsLeft <= 0:
			next = ""
		case e.Position < r.remaining.low:
			r.historyCursor = cursor(e.Position)
		default:
			r.historyCursor = cursor(e.Position)
			if filterMatches(&r.filter, e) {
				r.eventsLeft--
				r.advanceTo(e.Position)
				visit(e)
			}
		}
	}
	if next == "" && r.eventsLeft > 0 {
		r.remaining.low = r.remaining.high + 1
	}
	return nil
}

// historyBackwards visits a message's latest matching events, newest first. A history can only be read forwards, so it
// reads all of it and keeps the tail.
func (r *LogReader) historyBackwards(ctx context.Context, visit func(*Event)) error {
	var last []Event // the newest events that match
	keep := min(r.eventsLeft, MaxLimit)
	err := r.onMessageSource(ctx, func(v *logView) error {
		last = nil
		return v.eachEvent(ctx, r.filterMessage, func(e Event) bool {
			if e.Position >= r.remaining.low && e.Position <= r.remaining.high && filterMatches(&r.filter, &e) {
				if last = append(last, e); len(last) > 2*keep {
					last = slices.Clone(last[len(last)-keep:])
				}
			}
			return e.Position < r.remaining.high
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
		r.remaining.high = r.remaining.low - 1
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
	var at eventstore.Position
	if err := r.log.primary.pool.QueryRow(ctx, findRestoreEventSQL, pgx.QueryExecModeCacheDescribe, r.remaining.low).Scan(&at); err != nil || at == 0 {
		return err
	}
	unfiltered := LogReader{currentServer: r.log.primary, scanWindow: positionRange{at, at}, maxBytes: maxChunkBytes}
	_, err := unfiltered.readChunk(ctx, 1, func(e *Event) {
		if r.filter.MessageID != 0 || !filterMatches(&r.filter, e) {
			r.pendingRestoreEvent = new(cloneEvent(e))
		}
	})
	return err
}

// emitRestoreEvent passes the pending database restore event, if any, to visit once, provided that it precedes the given
// position.
func (r *LogReader) emitRestoreEvent(next eventstore.Position, visit func(*Event)) {
	if r.pendingRestoreEvent != nil && r.pendingRestoreEvent.Position < next {
		visit(r.pendingRestoreEvent)
		r.pendingRestoreEvent = nil
	}
}
