package queries

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// fillChannelState fills in the state of a message's channel. It returns false if the message's history is incomplete.
func (a *archivedLog) fillChannelState(ctx context.Context, b *messageCreation) (whole bool, err error) {
	if forgotten, err := a.archive.Forgotten(b.ID); forgotten || err != nil {
		return false, err
	}
	b.archived = b.Position <= a.end
	if a.db != nil {
		if known, err := a.fillFromCatalog(ctx, b); known || err != nil {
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
	if a.db != nil {
		later, err := a.laterEvents(ctx, b, after, limit)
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

func (a *archivedLog) creations(ctx context.Context, ids []eventstore.MessageID) (list []messageCreation, err error) {
	for _, id := range slices.Sorted(slices.Values(ids)) { // sorted, so that neighboring IDs are read from the same archive file blocks
		b, err := a.findCreation(ctx, id)
		if err != nil {
			return nil, err
		}
		if b != nil {
			list = append(list, *b)
		}
	}
	return list, nil
}

const archivedMessageChannelSQL = `-- queries.archivedMessageChannel
select c.id,
       c.kind = 'exchange',
       c.deleted_at is not null,
       coalesce($3::bigint < s.first_offset, false)
from leat.channels c
left join leat.streams s on s.channel_id = c.id
where c.name = $1
  and c.epoch <= $2
order by c.epoch desc, c.id desc
limit 1`

// fillFromCatalog fills in the current state of a message's channel, if the catalog has the channel.
func (a *archivedLog) fillFromCatalog(ctx context.Context, b *messageCreation) (known bool, err error) {
	if err := a.checkNotErased(b); err != nil && b.archived {
		return false, err
	}
	err = a.db.pool.QueryRow(ctx, archivedMessageChannelSQL, b.Channel, b.Position, b.Offset).Scan(&b.ChannelID, &b.Exchange, &b.Deleted, &b.Trimmed)
	if errors.Is(err, pgx.ErrNoRows) {
		return false, nil
	}
	return err == nil, err
}

// laterEvents returns up to limit events of an archived message that are in the live log and follow the given position. A
// laterEvents scan cannot start at an arbitrary position, so it starts at the message's ID and skips the earlier events.
func (a *archivedLog) laterEvents(ctx context.Context, b *messageCreation, after eventstore.Position, limit int) (events []Event, err error) {
	if err := a.checkNotErased(b); err != nil {
		return nil, err
	}
	err = a.db.asView().eachEvent(ctx, b, func(e Event) bool {
		if e.Position > a.end && e.Position > after {
			events = append(events, e)
		}
		return len(events) < limit
	})
	return events, err
}

// catalogID returns the ID that the database has for the channel of an archived event, or 0. forgotten means that the
// channel was deleted so long ago that the database no longer lists it.
func (a *archivedLog) catalogID(ctx context.Context, name string, p eventstore.Position) (id eventstore.ChannelID, forgotten bool, err error) {
	if a.db != nil {
		err = a.db.pool.QueryRow(ctx, archivedMessageChannelSQL, name, p, nil).Scan(&id, nil, nil, nil)
	}
	if errors.Is(err, pgx.ErrNoRows) {
		return 0, true, nil
	}
	return id, false, err
}
