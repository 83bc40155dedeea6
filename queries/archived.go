package queries

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/wire"
)

// archivedLog is the source that reads an archive. It selects in Go what the statements of liveLog select.
type archivedLog struct {
	archive  *archive.Snapshot
	end      eventstore.Position // the last position that it takes from the archive
	liveTail *recentLog          // source of the events after the archive's end; nil without a database
}

// OfArchive returns Queries that need no database. They support only Message, History, Lineage, FamilyHistory, Flow,
// Find, ChannelNames and PastMessages.
func OfArchive(r *archive.Reader) *Queries {
	return &Queries{archive: r, reconcileBounds: defaultReconcileBounds}
}

// fromWire converts an event from its API format, and removes the defaults that the API has filled in.
func fromWire(w *wire.Event) *Event {
	e := &Event{Channel: w.Channel, Event: eventstore.Event{
		Position: w.Position, At: w.At, Kind: eventstore.Kind(w.Kind), Offset: w.Offset, DueAt: w.DueAt, ExpiresAt: w.ExpiresAt,
		RoutingKey: w.RoutingKey, Headers: w.Headers, Actor: w.Actor, MessageIDs: w.Messages, OriginIDs: w.Origins, Data: w.Data,
	}}
	published := e.Kind == eventstore.MessagePublished
	if w.Delivery != 0 {
		e.Delivery = new(w.Delivery)
	}
	if w.Priority != nil && (*w.Priority != 0 || !published) {
		e.Priority = new(int16(*w.Priority))
	}
	for _, r := range w.Ranges {
		e.MessageRanges = append(e.MessageRanges, eventstore.MessageRange{First: r[0], Last: r[1]})
	}
	if published {
		e.MessageIDs, e.Payload, e.ContentType = nil, append([]byte{}, w.Bytes()...), nullIfEmpty(w.ContentType)
		if string(e.Headers) == "{}" {
			e.Headers = nil
		}
		if erasureEventPosition(e) > 0 {
			e.Payload = nil
		}
	}
	return e
}

// erasureEventPosition returns the event that has erased a published message, or 0.
func erasureEventPosition(e *Event) eventstore.Position {
	var headers struct {
		Erasure eventstore.Position `json:"leat-erased"`
	}
	if len(e.Payload) > 0 || json.Unmarshal(e.Headers, &headers) != nil || headers.Erasure <= e.Position {
		return 0
	}
	return headers.Erasure
}

// event returns the event at a position, or nil.
func (a *archivedLog) event(ctx context.Context, p eventstore.Position) (*Event, error) {
	if p <= a.end {
		e, err := a.archive.Event(p)
		if e != nil {
			return fromWire(e), nil
		}
		if err != nil || p >= a.archive.First {
			return nil, err
		}
	}
	if a.liveTail == nil {
		return nil, nil
	}
	return a.liveTail.event(ctx, p)
}

// arrivalData holds the routing and lineage fields in the data of message.published, message.copied and message.routed
// events.
type arrivalData struct {
	Keys            []string               `json:"keys"`
	Parents         []eventstore.MessageID `json:"parents"`
	From            eventstore.Position    `json:"from"`
	Corrects        eventstore.MessageID   `json:"corrects"`
	CorrectedOrigin eventstore.MessageID   `json:"correctedOrigin"`
	CausedBy        []eventstore.MessageID `json:"causedBy"`
	DedupID         *string                `json:"dedupId"`
	Cause           string                 `json:"cause"`
	To              []eventstore.Position  `json:"to"`
	Recall          eventstore.Position    `json:"recall"`
}

func arrivalDataOf(e *Event) (d arrivalData) {
	if e != nil && len(e.Data) > 0 {
		_ = json.Unmarshal(e.Data, &d) // data in an unexpected format counts as absent
	}
	return d
}

// creationsOf returns the messages that a publish or copy event adds to its channel. It leaves unset the fields that
// describe the channel's state and why a copy was made.
func creationsOf(e *Event, d *arrivalData) (list []messageCreation) {
	b := messageCreation{Position: e.Position, Channel: e.Channel, At: e.At, DueAt: e.DueAt, ExpiresAt: e.ExpiresAt, Offset: e.Offset}
	b.Priority, b.RoutingKey = int(*cmp.Or(e.Priority, new(int16))), *cmp.Or(e.RoutingKey, new(""))
	if e.Kind == eventstore.MessagePublished {
		b.ID, b.Origin, b.Parent = eventstore.MessageID(e.Position), eventstore.MessageID(e.Position), d.Corrects
		if b.CausedBy = d.CausedBy; b.Parent != 0 {
			b.Cause = CauseCorrection
		}
		return []messageCreation{b}
	}
	for i := 0; e.Kind == eventstore.MessageCopied && i < min(len(e.MessageIDs), len(e.OriginIDs)); i++ {
		b.ID, b.Origin, b.Parent = e.MessageIDs[i], e.OriginIDs[i], e.OriginIDs[i]
		if i < len(d.Parents) {
			b.Parent = d.Parents[i]
		}
		if e.RoutingKey == nil && i < len(d.Keys) {
			b.RoutingKey = d.Keys[i]
		}
		if e.Offset != nil {
			b.Offset = new(*e.Offset + eventstore.Offset(i))
		}
		list = append(list, b)
	}
	return list
}

// fillChannelState fills in the state of a message's channel. It returns false if the message's history is incomplete.
func (a *archivedLog) fillChannelState(ctx context.Context, b *messageCreation) (whole bool, err error) {
	if forgotten, err := a.archive.Forgotten(b.ID); forgotten || err != nil {
		return false, err
	}
	b.archived = b.Position <= a.end
	if a.liveTail != nil {
		if known, err := a.liveTail.fillChannelState(ctx, b); known || err != nil {
			return known, err
		}
	}
	c, err := a.archive.Channel(b.Channel, b.Position)
	if err != nil {
		return false, err
	}
	b.Exchange, b.Deleted = c.Kind == "exchange", c.Deleted > 0
	if b.Offset != nil {
		first, err := a.archive.FirstOffset(c)
		b.Trimmed = *b.Offset < first
		return err == nil, err
	}
	return true, nil
}

// findCreation returns how a message entered its channel, or nil if it is not in the archive.
func (a *archivedLog) findCreation(ctx context.Context, id eventstore.MessageID) (*messageCreation, error) {
	var first *Event
	err := a.archive.Naming([]eventstore.MessageID{id}, a.end, func(_ eventstore.MessageID, e *wire.Event) bool {
		if kind := eventstore.Kind(e.Kind); kind == eventstore.MessagePublished || kind == eventstore.MessageCopied {
			first = fromWire(e)
		}
		return first == nil
	})
	if err != nil || first == nil {
		return nil, err
	}
	d := arrivalDataOf(first)
	list := creationsOf(first, &d)
	i := slices.IndexFunc(list, func(b messageCreation) bool { return b.ID == id })
	if i < 0 {
		return nil, nil
	}
	b := &list[i]
	if first.Kind == eventstore.MessageCopied {
		routed, err := a.event(ctx, d.From)
		if err != nil {
			return nil, err
		}
		b.Cause = arrivalDataOf(routed).Cause
	}
	if whole, err := a.fillChannelState(ctx, b); !whole {
		return nil, err
	}
	return b, nil
}

func (a *archivedLog) ancestry(ctx context.Context, id eventstore.MessageID, steps int) (path []messageCreation, err error) {
	for id != 0 && len(path) <= steps {
		b, err := a.findCreation(ctx, id)
		if b == nil {
			return path, err
		}
		path, id = append(path, *b), b.Parent
	}
	return path, nil
}

func (a *archivedLog) notFoundError(ctx context.Context, id eventstore.MessageID) error {
	if err := a.checkRetained(ctx, eventstore.Position(id)); err != nil {
		return err
	}
	if a.liveTail != nil {
		return noSuchMessageError(id)
	}
	return eventstore.NewError(eventstore.MessageNotFound, "There is no message %d in the archive, which ends at position %d.", id, a.end)
}

func (a *archivedLog) checkRetained(_ context.Context, p eventstore.Position) error {
	if p >= a.archive.First {
		return nil
	}
	e := eventstore.NewError(eventstore.EventsGone, "The archive begins at position %d: retention had dropped the events before it.", a.archive.First)
	e.First = a.archive.First
	return e
}

// histories returns the events of the listed messages after a position. Per message, the limit applies separately to
// republish events and to all other events.
func (a *archivedLog) histories(ctx context.Context, list []messageCreation, after eventstore.Position, limit int) ([][]Event, error) {
	type tally struct{ n, republished, others int }
	all, tallies, ids := make([][]Event, len(list)), map[eventstore.MessageID]*tally{}, make([]eventstore.MessageID, len(list))
	for n := range list {
		tallies[list[n].ID], ids[n] = &tally{n: n}, list[n].ID
	}
	erasures := make([]eventstore.Position, len(list))
	err := a.archive.Naming(ids, a.end, func(id eventstore.MessageID, w *wire.Event) bool {
		t := tallies[id]
		if w.Channel != list[t.n].Channel || w.Kind == string(eventstore.MessageErased) {
			return true
		}
		e, count := fromWire(w), &t.others
		if e.Kind == eventstore.MessagePublished {
			erasures[t.n] = erasureEventPosition(e)
		} else if e.Kind == eventstore.MessageRouted && routingReason(e.Data) == CauseRepublish {
			count = &t.republished
		}
		if e.Position > after && *count < limit {
			all[t.n], *count = append(all[t.n], *e), *count+1
		}
		return true
	})
	for n := 0; err == nil && n < len(list); n++ {
		all[n], err = a.completeHistory(ctx, &list[n], all[n], erasures[n], after, limit)
	}
	return all, err
}

// completeHistory extends a message's archived history with its erasure event and any newer events from the live log.
func (a *archivedLog) completeHistory(
	ctx context.Context, b *messageCreation, events []Event, erasure, after eventstore.Position, limit int,
) ([]Event, error) {
	if a.liveTail != nil {
		later, err := a.liveTail.history(ctx, b, after, limit)
		if err != nil {
			return nil, err
		}
		events = append(events, later...)
	}
	if erasure > after {
		e, err := a.event(ctx, erasure)
		if err != nil {
			return nil, err
		}
		if e != nil && e.Kind == eventstore.MessageErased {
			events = append(events, *e)
		}
	}
	slices.SortFunc(events, func(a, b Event) int { return cmp.Compare(a.Position, b.Position) })
	return slices.CompactFunc(events, func(a, b Event) bool { return a.Position == b.Position }), nil
}

func (a *archivedLog) history(ctx context.Context, b *messageCreation, after cursor, limit int) ([]Event, error) {
	all, err := a.histories(ctx, []messageCreation{*b}, eventstore.Position(after), limit)
	if err != nil {
		return nil, err
	}
	return all[0][:min(limit, len(all[0]))], nil
}

// checkHistory always succeeds, because an archive has no gaps.
func (a *archivedLog) checkHistory(context.Context, *messageCreation, []Event) error { return nil }

func (a *archivedLog) fillContent(ctx context.Context, b *messageCreation, m *Message) (time.Time, error) {
	origin, err := a.event(ctx, eventstore.Position(b.Origin))
	if err != nil || origin == nil {
		return time.Time{}, cmp.Or(err, a.notFoundError(ctx, b.Origin))
	}
	m.PublishedAt, m.Payload, m.ContentType = origin.At, origin.Payload, *cmp.Or(origin.ContentType, new(wire.ContentJSON))
	own, err := a.event(ctx, b.Position)
	if err != nil || own == nil {
		return time.Time{}, cmp.Or(err, a.notFoundError(ctx, b.ID))
	}
	m.Headers, m.CausedBy = mergeObjects(origin.Headers, own.Headers), arrivalDataOf(origin).CausedBy
	return a.now(ctx)
}

// now is the time of this machine if there is no database.
func (a *archivedLog) now(ctx context.Context) (time.Time, error) {
	if a.liveTail != nil {
		return a.liveTail.live.now(ctx)
	}
	return time.Now(), nil
}

func (a *archivedLog) stateTransitions(context.Context) (transitionsByKind, error) {
	return archivedTransitions, nil
}

// archivedTransitions is a Go copy of leat.effects, which says what each kind of event does to a message, and never changes
// (TestEffectsOfAnArchive).
//
// kinds: moves
var archivedTransitions = func() transitionsByKind {
	ready, delayed, inFlight, dead := new(int16(0)), new(int16(1)), new(int16(2)), new(int16(3))
	known := transitionsByKind{}
	for _, e := range []stateTransition{
		{eventstore.MessageDelivered, inFlight, new(1)},
		{eventstore.MessageExtended, inFlight, new(0)},
		{eventstore.MessageAltered, delayed, new(0)},
		{eventstore.MessageReleased, ready, new(-1)},
		{eventstore.MessageRetried, delayed, new(0)},
		{eventstore.MessageLeaseExpired, delayed, new(0)},
		{eventstore.MessageDeadLettered, dead, new(0)},
		{eventstore.MessageRecovered, ready, nil},
		{eventstore.MessageAcked, nil, new(0)},
		{eventstore.MessageDiscarded, nil, new(0)},
		{eventstore.MessagePurged, nil, new(0)},
		{eventstore.MessageExpired, nil, new(0)},
		{eventstore.MessageRedriven, nil, new(0)},
	} {
		known[e.Kind] = e
	}
	return known
}()
