package history

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// EventsFilter selects events of the log. Events must match all fields that are set.
type EventsFilter struct {
	From, To     domain.Position // inclusive
	Since, Until time.Time       // Since inclusive, Until exclusive
	Channel      string          // includes deleted channels that had the name
	Kinds        []domain.Kind
	MessageID    domain.MessageID
	Actor        string  // a client, or a user with all its clients
	RoutingKey   *string // selects events whose own routing key equals this; nil does not filter
	DedupID      string  // matches message.published events only
	Kept         bool    // also read the individual events that retention kept from the dropped part of the log
	AcrossGaps   bool    // read on where positions are missing from the log, instead of failing with EventsGone
	Backwards    bool    // from the last event to the first
	Follow       bool    // do not wait for open transactions: a reader that tails the log gets their events later
	Cursor       string  // from an earlier page in the same order
	Limit        int     // for a page 1 to MaxLimit, 0 is DefaultLimit; for ReadLog 0 is no limit

	WithoutPayload bool

	// WithArchive continues into the archive (see ContinueInto) if the filter names a time, position or message that only
	// the archive has, or if it selects some events and has no start. OnOmitted, if set, is then told what is left out all
	// the same. That happens before the first event is read, except that a reverse read with a limit learns what the archive
	// lacks only when it gets there.
	WithArchive bool
	OnOmitted   func(spec.Omission) `json:"-"`

	// defersArchive is for a reverse read that its limit may end in the database. Without a start, it opens the archive only
	// when it gets there, so that recent events do not wait for that.
	defersArchive bool
}

func (f *EventsFilter) omit(omitted []spec.Omission) {
	if f.OnOmitted == nil {
		return
	}
	for _, o := range omitted {
		f.OnOmitted(o)
	}
}

// Events reads a page of the log, and returns the cursor of the next one.
func (l *Log) Events(ctx context.Context, f EventsFilter) (page []record.Event, next string, err error) {
	limit, err := request.CheckLimit(f.Limit)
	if err != nil {
		return nil, "", err
	}
	asked := f
	f.defersArchive = f.Backwards
	f.Limit = limit + 1 // one more, to see whether there is another page
	stopsAtGap := !f.AcrossGaps && f.MessageID == 0
	f.AcrossGaps = f.AcrossGaps || stopsAtGap
	r, period, err := l.openLog(ctx, f)
	if err != nil {
		return nil, "", err
	}
	r.archiveFollows = false // the next page has those events
	f.omit(period.Omitted)
	if !stopsAtGap {
		f.omit(gapOmissions(period.Gaps))
	} else if stopsAtGap, err = r.stopAtGap(period.Gaps); err != nil {
		return nil, "", err
	}
	room := request.PageBytes(ctx)
	for weight, first := 0, true; !r.Done() && weight < room && (first || r.windowWasCheap || !r.scanWindow.Empty() || r.remaining.Empty()); first = false {
		r.maxBytes = room - weight
		err := r.Next(ctx, func(e *record.Event) {
			page = append(page, record.CloneEvent(e))
			weight += record.VariableSizeBytes(e)
		})
		if !first && errors.Is(err, &domain.Error{Code: domain.Busy}) {
			break // the next page reports the error
		}
		if err != nil {
			return nil, "", err
		}
	}
	switch {
	case len(page) > limit:
		page = page[:limit]
		next = CursorAt(&f, page[limit-1].Position)
	case !r.Done() || stopsAtGap || period.ArchiveFollows && len(page) > 0:
		next = CursorAt(&f, r.lastRead())
	case period.ArchiveFollows:
		asked.Cursor = CursorAt(&f, r.lastRead())
		return l.Events(ctx, asked)
	}
	return page, next, nil
}

// CheckFilter validates the filter, and returns the cursor's position.
func CheckFilter(f *EventsFilter) (after domain.Position, err error) {
	last, err := request.ParsePrefixedCursor(f.cursorPrefix(), f.Cursor)
	if err != nil {
		return 0, err
	}
	err = errors.Join(request.CheckText("channel", f.Channel), request.CheckText("actor", f.Actor), request.CheckText("dedupId", f.DedupID))
	if f.RoutingKey != nil {
		err = errors.Join(err, request.CheckText("routingKey", *f.RoutingKey))
	}
	if f.To > 0 && f.To < f.From && (!f.Follow || f.To < f.From-1) {
		err = errors.Join(err, request.InvalidField("to", "must not be less than from"))
	}
	if !f.Until.IsZero() && f.Until.Before(f.Since) {
		err = errors.Join(err, request.InvalidField("until", "must not be earlier than since"))
	}
	return domain.Position(last), err
}

// NamesEmptyRange reports whether two bounds of a request are an empty range, as [Range.ForResponse] writes it.
func NamesEmptyRange(from, to domain.Position) bool { return to > 0 && to == from-1 }

// CheckPeriod is CheckFilter for a query whose response names its range, and which therefore accepts an empty one.
func CheckPeriod(f EventsFilter) error {
	if NamesEmptyRange(f.From, f.To) {
		f.To = 0
	}
	_, err := CheckFilter(&f)
	return err
}

// cursorPrefix distinguishes the cursors of the two orders.
func (f *EventsFilter) cursorPrefix() string {
	if f.Backwards {
		return request.ReverseCursorPrefix
	}
	return request.CursorPrefix
}

// CursorAt returns the cursor for the events that follow a position in the filter's order.
func CursorAt(f *EventsFilter, p domain.Position) string {
	return request.Cursor(p).Encode(f.cursorPrefix())
}

// FilterMatches applies the conditions of eventsSQL to an event, except for the positions.
func FilterMatches(f *EventsFilter, e *record.Event) bool {
	return (f.Since.IsZero() || !e.At.Before(f.Since)) &&
		(f.Until.IsZero() || e.At.Before(f.Until)) &&
		(f.Channel == "" || e.Channel == f.Channel) &&
		(len(f.Kinds) == 0 || slices.Contains(f.Kinds, e.Kind)) &&
		(f.Actor == "" || eventstore.IsActor(e.Actor, f.Actor)) &&
		(f.RoutingKey == nil || (e.RoutingKey != nil && *e.RoutingKey == *f.RoutingKey)) &&
		(f.DedupID == "" || hasDedupID(e, f.DedupID))
}

// archiveQuery returns what narrows a search of the archive for the filter's events.
func (f *EventsFilter) archiveQuery() *archive.Query {
	q := &archive.Query{Since: f.Since, Until: f.Until, Kinds: f.Kinds, Actor: f.Actor, Key: *cmp.Or(f.RoutingKey, new("")), DedupID: f.DedupID}
	if f.Channel != "" {
		q.Channels = []string{f.Channel}
	}
	return q
}

func hasDedupID(e *record.Event, id string) bool {
	has := record.ArrivalDataOf(e).DedupID
	return has != nil && *has == id
}

// isSelective reports whether many events may lie between two events that match.
func (f *EventsFilter) isSelective() bool {
	return f.Channel != "" || len(f.Kinds) > 0 || f.Actor != "" || f.RoutingKey != nil || f.DedupID != ""
}

// matchesMessageEvents reports whether the filter's kinds include some that retention keeps for messages in use.
func (f *EventsFilter) matchesMessageEvents() bool {
	return len(f.Kinds) == 0 || slices.ContainsFunc(f.Kinds, func(k domain.Kind) bool { return strings.HasPrefix(string(k), "message.") })
}

// matchesOnlyBatchEvents reports whether the filter matches only a channel's batch events (those with a list of message IDs), and
// has no key that would find them faster.
func (f *EventsFilter) matchesOnlyBatchEvents() bool {
	keyed := KeyIndexQuery{RoutingKey: f.RoutingKey, DedupID: f.DedupID}.HasKeyOrDedupID()
	return !keyed && f.Channel != "" && len(f.Kinds) > 0 && !slices.ContainsFunc(f.Kinds, func(k domain.Kind) bool {
		return k == eventstore.MessagePublished || !strings.HasPrefix(string(k), "message.")
	})
}
