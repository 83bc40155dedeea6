package erase

import (
	"slices"

	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// selectUpTo adds the origins of the messages that match the selection, from the end of the previous search to a position.
func (plan *ErasurePlan) selectUpTo(p *planner, last domain.Position) error {
	intact := plan.intactTo == plan.searchedTo
	reach := func(to domain.Position) error {
		if intact = intact && !lookup.HasSkipped(p.Snapshot); intact {
			plan.intactTo = max(plan.intactTo, to)
		}
		if plan.checkpoint == nil {
			return nil
		}
		return plan.checkpoint()
	}
	r := &plan.selection
	ids := slices.Sorted(slices.Values(r.MessageIDs))
	headers := erasure.ParseHeaders(r.Headers)
	q, err := p.searchFor(r, ids, plan.searchedTo+1, last)
	if err != nil {
		return err
	}
	err = lookup.Each(p.Snapshot, q, func(e *wire.Event) (bool, error) {
		if err := reach(e.Position - 1); err != nil {
			return false, err
		}
		origins, err := p.matchingOrigins(e, r, ids, headers)
		plan.selected = append(plan.selected, origins...)
		return true, err
	})
	if err != nil {
		return err
	}
	return reach(min(last, p.Last))
}

// matchingOrigins returns the origin IDs of an event's messages that match a selection, whose sorted IDs and headers are given.
func (p *planner) matchingOrigins(e *wire.Event, r *Selection, ids []domain.MessageID, headers erasure.Headers) (origins []domain.MessageID, err error) {
	all := eventdata.OriginsOf(e)
	if all == nil || e.Origins != nil && r.byHeadersAlone() { // that already matches the original of a copy
		return nil, nil
	}
	for i, key := range erasure.KeysOf(e) {
		if i >= len(all) || !contains(ids, e.Messages[i]) && !r.matchesKey(e.Channel, key) {
			continue
		}
		origin := e
		if e.Origins != nil {
			if origin, err = p.Event(domain.Position(all[i])); err != nil {
				return origins, err
			}
		}
		// An erased message has an empty key, but must not match a request for messages without a key.
		if origin != nil && (r.MessageIDs != nil || !eventdata.IsErased(origin) && headers.Match(origin.Headers)) {
			origins = append(origins, all[i])
			lookup.Keep(p.Snapshot, origin.Position)
		}
	}
	return origins, nil
}

// terms returns what each event has by which a selection finds a message. A copy has its own channel and key, but not the headers
// of its origin.
func (r *Selection) terms() filter.Query {
	if r.MessageIDs != nil {
		return nil
	}
	if r.byHeadersAlone() {
		return filter.Headers(r.Headers)
	}
	return filter.Keys(eventdata.OrZero(r.RoutingKey))
}

// maxRereadFiles is how many files without a filter searchFor reads to find the origins of copies.
const maxRereadFiles = 4

// searchFor returns a search for the events from low to high by which a selection finds its messages.
func (p *planner) searchFor(r *Selection, ids []domain.MessageID, low, high domain.Position) (lookup.Search, error) {
	arrives := index.MayArrive(r.toErasureSelection().Channels)
	q := lookup.Search{Low: low, High: high, May: arrives}
	if r.MessageIDs != nil {
		q.May = func(k *index.Keys) bool { return arrives(k) && index.HasAny(k.Named, ids...) }
		return q, nil
	}
	wanted := filter.Headers(r.Headers)
	if terms := r.terms(); terms != nil || wanted == nil || low > high || lookup.Unfiltered(p.Snapshot, high) > maxRereadFiles {
		return q.WithProbe(filter.NewProbe(terms)), nil
	}
	// Only the headers narrow the search, so it begins with the messages that have them. A copy's origin may lie before low.
	var origins []domain.MessageID
	headers := erasure.ParseHeaders(r.Headers)
	anywhere := lookup.Search{High: high, May: index.MayArrive(nil)}.WithProbe(filter.NewProbe(wanted))
	err := lookup.Each(p.Snapshot, anywhere, func(e *wire.Event) (bool, error) {
		if e.Origins == nil && eventdata.OriginsOf(e) != nil && headers.Match(e.Headers) {
			origins = append(origins, domain.MessageID(e.Position))
		}
		return true, nil
	})
	q.May = func(k *index.Keys) bool {
		return arrives(k) && (index.HasAny(k.Named, origins...) || k.MayDeriveFrom(origins))
	}
	return q, err
}
