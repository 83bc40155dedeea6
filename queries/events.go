package queries

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/spec"
)

// EventsFilter selects events of the log. Events must match all fields that are set.
type EventsFilter struct {
	From, To     eventstore.Position // inclusive
	Since, Until time.Time           // Since inclusive, Until exclusive
	Channel      string              // includes deleted channels that had the name
	Kinds        []eventstore.Kind
	MessageID    eventstore.MessageID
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

	// WithArchive continues into the archive (see ContinueInto) if the filter names a time, position or message that
	// only the archive has. OnOmitted, if set, is then told what is left out all the same, before the first event is read.
	WithArchive bool
	OnOmitted   func(spec.Omission)
}

func (f *EventsFilter) omit(o spec.Omission) {
	if f.OnOmitted != nil {
		f.OnOmitted(o)
	}
}

// Settled returns the position up to which nothing can change in the log. A reader that follows the log page by
// page reads up to it, and later from the next position.
func (q *Queries) Settled(ctx context.Context) (eventstore.Position, error) {
	settled, err := q.store.ReplicatedPosition(ctx)
	return settled, wrapPgError(err, "read the settled position")
}

// Events reads a page of the log. The second result is the cursor of the next page, or ""
// on the last page. The key index finds the events of a routing key, a dedup id or a channel. Otherwise
// each page reads only a bounded part of the log, so it may be empty although it is not the last.
//
// If an open transaction holds the log back, the page ends there. The next page is Busy
// until that transaction ends. A page also ends at a gap of the log, and the next one is EventsGone.
func (q *Queries) Events(ctx context.Context, f EventsFilter) (page []Event, next string, err error) {
	limit, err := checkLimit(f.Limit)
	if err != nil {
		return nil, "", err
	}
	f.Limit = limit + 1 // one more, to see whether there is another page
	stopsAtGap := !f.AcrossGaps && f.MessageID == 0
	f.AcrossGaps = f.AcrossGaps || stopsAtGap
	r, err := q.openLog(ctx, f)
	if err == nil && stopsAtGap {
		stopsAtGap, err = r.stopAtGap(ctx)
	} else if err == nil {
		err = r.reportGaps(ctx)
	}
	if err != nil {
		return nil, "", err
	}
	for weight, first := 0, true; !r.Done() && weight < maxPageBytes && (first || r.windowWasCheap || !r.scanWindow.empty() || r.remaining.empty()); first = false {
		r.maxBytes = maxPageBytes - weight
		err := r.Next(ctx, func(e *Event) {
			page = append(page, e.clone())
			weight += e.variableSizeBytes()
		})
		if !first && errors.Is(err, &eventstore.Error{Code: eventstore.Busy}) {
			break // the next page reports the error
		}
		if err != nil {
			return nil, "", err
		}
	}
	switch {
	case len(page) > limit:
		page = page[:limit]
		next = f.cursorAt(page[limit-1].Position)
	case !r.Done() || stopsAtGap:
		next = f.cursorAt(r.lastRead())
	}
	return page, next, nil
}

// check validates the filter, and returns the cursor's position.
func (f *EventsFilter) check() (after eventstore.Position, err error) {
	last, err := parsePrefixedCursor(f.cursorPrefix(), f.Cursor)
	if err != nil {
		return 0, err
	}
	err = errors.Join(checkText("channel", f.Channel), checkText("actor", f.Actor), checkText("dedupId", f.DedupID))
	if f.RoutingKey != nil {
		err = errors.Join(err, checkText("routingKey", *f.RoutingKey))
	}
	if f.To > 0 && f.To < f.From && (!f.Follow || f.To < f.From-1) {
		err = errors.Join(err, invalidFieldError("to", "must not be less than from"))
	}
	if !f.Until.IsZero() && f.Until.Before(f.Since) {
		err = errors.Join(err, invalidFieldError("until", "must not be earlier than since"))
	}
	return eventstore.Position(last), err
}

// cursorPrefix distinguishes the cursors of the two orders.
func (f *EventsFilter) cursorPrefix() string {
	if f.Backwards {
		return reverseCursorPrefix
	}
	return cursorPrefix
}

func (f *EventsFilter) cursorAt(p eventstore.Position) string {
	return cursor(p).encode(f.cursorPrefix())
}

const channelIDsSQL = `-- queries.channelIDs
select c.id
from leat.channels c
where c.name = $1`

// channelsNamed returns the channels that have or once had the name. For "" it returns none.
func (q *Queries) channelsNamed(ctx context.Context, name string) ([]eventstore.ChannelID, error) {
	if name == "" {
		return nil, nil
	}
	channels, err := collect(ctx, q.pool, pgx.RowTo[eventstore.ChannelID], channelIDsSQL, name)
	if err == nil && len(channels) == 0 {
		return nil, channelNotFound(name)
	}
	return channels, err
}

// matches applies the conditions of eventsSQL to an event, except for the positions.
func (f *EventsFilter) matches(e *Event) bool {
	return (f.Since.IsZero() || !e.At.Before(f.Since)) &&
		(f.Until.IsZero() || e.At.Before(f.Until)) &&
		(f.Channel == "" || e.Channel == f.Channel) &&
		(len(f.Kinds) == 0 || slices.Contains(f.Kinds, e.Kind)) &&
		(f.Actor == "" || eventstore.IsActor(e.Actor, f.Actor)) &&
		(f.RoutingKey == nil || (e.RoutingKey != nil && *e.RoutingKey == *f.RoutingKey)) &&
		(f.DedupID == "" || hasDedupID(e, f.DedupID))
}

func hasDedupID(e *Event, id string) bool {
	has := arrivalDataOf(e).DedupID
	return has != nil && *has == id
}

// isSelective reports whether many events may lie between two events that match.
func (f *EventsFilter) isSelective() bool {
	return f.Channel != "" || len(f.Kinds) > 0 || f.Actor != "" || f.RoutingKey != nil || f.DedupID != ""
}

// matchesOnlyBatchEvents reports whether the filter matches only a channel's batch events (those with a list of message IDs), and
// has no key that would find them faster.
func (f *EventsFilter) matchesOnlyBatchEvents() bool {
	keyed := keyIndexQuery{routingKey: f.RoutingKey, dedupID: f.DedupID}.hasKeyOrDedupID()
	return !keyed && f.Channel != "" && len(f.Kinds) > 0 && !slices.ContainsFunc(f.Kinds, func(k eventstore.Kind) bool {
		return k == eventstore.MessagePublished || !strings.HasPrefix(string(k), "message.")
	})
}

// variableSizeBytes returns the size in bytes of the event's variable-length fields.
func (e *Event) variableSizeBytes() int {
	return len(e.Payload) + len(e.Headers) + len(e.Data) + 8*(len(e.MessageIDs)+len(e.OriginIDs)+2*len(e.MessageRanges))
}

// clone copies the event, because its memory belongs to the row that was read.
func (e *Event) clone() Event {
	c := *e
	c.Delivery, c.Offset, c.Priority = copyOf(e.Delivery), copyOf(e.Offset), copyOf(e.Priority)
	c.DueAt, c.ExpiresAt = copyOf(e.DueAt), copyOf(e.ExpiresAt)
	c.RoutingKey, c.ContentType = copyOf(e.RoutingKey), copyOf(e.ContentType)
	c.Payload, c.Headers, c.Data = bytes.Clone(e.Payload), bytes.Clone(e.Headers), bytes.Clone(e.Data)
	c.MessageIDs, c.OriginIDs = slices.Clone(e.MessageIDs), slices.Clone(e.OriginIDs)
	c.MessageRanges = slices.Clone(e.MessageRanges)
	return c
}

func copyOf[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

func optionalTime(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}

func kindNames(kinds []eventstore.Kind) []string {
	if len(kinds) == 0 {
		return nil
	}
	names := make([]string, len(kinds))
	for i, k := range kinds {
		names[i] = string(k)
	}
	return names
}
