package history

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// FillChannelState fills in the state of a message's channel. It returns false if the message's history is incomplete.
func (a *Archive) FillChannelState(ctx context.Context, b *record.Creation) (whole bool, err error) {
	if forgotten, err := a.Files.Forgotten(b.ID); forgotten || err != nil {
		return false, err
	}
	b.Archived = b.Position <= a.End
	if a.db != nil {
		if known, err := a.fillFromCatalog(ctx, b); known || err != nil {
			return known, err
		}
	}
	c, err := a.Files.Channel(b.Channel, b.Position)
	if err != nil {
		return false, err
	}
	b.Exchange = c.Kind == spec.Exchange
	b.Deleted = c.Deleted > 0
	if b.Offset != nil {
		first, err := a.Files.FirstOffset(c)
		b.Trimmed = *b.Offset < first
		return err == nil, err
	}
	return true, nil
}

// batchOf returns the creations in the event that created a message, without the state of their channel.
func (a *Archive) batchOf(ctx context.Context, id domain.MessageID) ([]record.Creation, error) {
	var first *record.Event
	err := a.Files.Naming([]domain.MessageID{id}, a.End, func(_ domain.MessageID, e *wire.Event) bool {
		if kind := domain.Kind(e.Kind); kind == eventstore.MessagePublished || kind == eventstore.MessageCopied {
			first = record.FromWire(e)
		}
		return first == nil
	})
	if err != nil || first == nil {
		return nil, err
	}
	d := record.ArrivalDataOf(first)
	list := record.CreationsOf(first, &d)
	if first.Kind == eventstore.MessageCopied {
		routed, err := a.Event(ctx, d.From)
		if err != nil {
			return nil, err
		}
		cause := record.ArrivalDataOf(routed).Cause
		for i := range list {
			list[i].Cause = cause
		}
	}
	return list, nil
}

// eachEventOf visits the archived events of messages in order, except their erasures. n is the message's index in the list.
func (a *Archive) eachEventOf(list []record.Creation, visit func(n int, e *wire.Event) (more bool)) error {
	indexes := map[domain.MessageID]int{}
	ids := make([]domain.MessageID, len(list))
	for n := range list {
		indexes[list[n].ID] = n
		ids[n] = list[n].ID
	}
	return a.Files.Naming(ids, a.End, func(id domain.MessageID, e *wire.Event) bool {
		n := indexes[id]
		if e.Channel != list[n].Channel || e.Kind == string(eventstore.MessageErased) {
			return true
		}
		return visit(n, e)
	})
}

// histories returns the events of the listed messages after a position. Per message, the limit applies separately to
// republish events and to all other events.
func (a *Archive) histories(ctx context.Context, list []record.Creation, after domain.Position, limit int) ([][]record.Event, error) {
	all := make([][]record.Event, len(list))
	tallies := make([]struct{ republished, others int }, len(list))
	erasures := make([]domain.Position, len(list))
	err := a.eachEventOf(list, func(n int, w *wire.Event) bool {
		t := &tallies[n]
		e := record.FromWire(w)
		count := &t.others
		if e.Kind == eventstore.MessagePublished {
			erasures[n] = record.ErasureEventPosition(e)
		} else if e.Kind == eventstore.MessageRouted && record.RoutingReason(e.Data) == record.CauseRepublish {
			count = &t.republished
		}
		if e.Position > after && *count < limit {
			all[n] = append(all[n], *e)
			*count++
		}
		return true
	})
	for n := 0; err == nil && n < len(list); n++ {
		all[n], err = a.completeHistory(ctx, &list[n], all[n], erasures[n], after, limit)
	}
	return all, err
}

// completeHistory extends a message's archived history with its erasure event and any newer events from the live log.
func (a *Archive) completeHistory(
	ctx context.Context, b *record.Creation, events []record.Event, erasure, after domain.Position, limit int,
) ([]record.Event, error) {
	if a.db != nil {
		later, err := a.laterEvents(ctx, b, after, limit)
		if err != nil {
			return nil, err
		}
		events = append(events, later...)
	}
	if erasure > after {
		e, err := a.Event(ctx, erasure)
		if err != nil {
			return nil, err
		}
		if e != nil && e.Kind == eventstore.MessageErased {
			events = append(events, *e)
		}
	}
	return sortedOnce(events), nil
}

func (a *Archive) history(ctx context.Context, b *record.Creation, after request.Cursor, limit int) ([]record.Event, error) {
	all, err := a.histories(ctx, []record.Creation{*b}, domain.Position(after), limit)
	if err != nil {
		return nil, err
	}
	return all[0][:min(limit, len(all[0]))], nil
}

// creations returns how messages entered their channels, sorted by ID. It omits those that are not in the archive.
func (a *Archive) creations(ctx context.Context, ids []domain.MessageID) (list []record.Creation, err error) {
	ids = slices.Sorted(slices.Values(ids)) // so that neighboring IDs are read from the same archive file blocks
	found := map[domain.MessageID]record.Creation{}
	for _, id := range ids {
		if _, known := found[id]; known {
			continue
		}
		batch, err := a.batchOf(ctx, id)
		if err != nil {
			return nil, err
		}
		for _, b := range batch {
			if _, wanted := slices.BinarySearch(ids, b.ID); wanted {
				found[b.ID] = b
			}
		}
	}
	for _, id := range slices.Backward(ids) { // what channelAt finds for one message also holds for earlier ones
		b, known := found[id]
		if !known {
			continue
		}
		whole, err := a.FillChannelState(ctx, &b)
		if err != nil {
			return nil, err
		}
		if whole {
			list = append(list, b)
		}
	}
	slices.Reverse(list)
	return list, nil
}

// fillFromCatalog fills in the current state of a message's channel, if the catalog has the channel.
func (a *Archive) fillFromCatalog(ctx context.Context, b *record.Creation) (known bool, err error) {
	if err := a.checkNotErased(b); err != nil && b.Archived {
		return false, err
	}
	c, err := a.channelAt(ctx, b.Channel, b.Position)
	if err != nil || c.id == 0 {
		return false, err
	}
	c.fill(b)
	return true, nil
}

// laterEvents returns up to limit events of an archived message that are in the live log and follow the given position. A
// laterEvents scan cannot start at an arbitrary position, so it starts at the message's ID and skips the earlier events.
func (a *Archive) laterEvents(ctx context.Context, b *record.Creation, after domain.Position, limit int) (events []record.Event, err error) {
	if err := a.checkNotErased(b); err != nil {
		return nil, err
	}
	err = a.db.View().EachEvent(ctx, b, func(e record.Event) bool {
		if e.Position > a.End && e.Position > after {
			events = append(events, e)
		}
		return len(events) < limit
	})
	return events, err
}

// CatalogID returns the ID that the database has for the channel of an archived event, or 0. forgotten means that the
// channel was deleted so long ago that the database no longer lists it.
func (a *Archive) CatalogID(ctx context.Context, name string, p domain.Position) (id domain.ChannelID, forgotten bool, err error) {
	if a.db == nil {
		return 0, false, nil
	}
	c, err := a.channelAt(ctx, name, p)
	if err != nil {
		return 0, false, err
	}
	return c.id, c.id == 0, nil
}
