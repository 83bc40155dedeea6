package archive

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// ErasurePlan lists the messages that an erasure removes from an archive: the selected ones, their corrections (edited
// dead letters), their partial copies in forked streams, and the effects of all these (the messages that they caused).
type ErasurePlan struct {
	Messages []PlannedMessage // published messages not yet erased, in ascending order
	// Truncated means that the list of effects (messages caused by the selected ones) is incomplete. That can happen
	// only if effects are listed without being erased.
	Truncated bool
	// Damaged is ArchiveDamaged if the plan leaves out files that may hold further messages, and otherwise nil.
	Damaged error

	selection Selection
	selected  []eventstore.MessageID // messages that match the selection, including those already erased
	reached   []eventstore.MessageID // selected messages, their corrections, fork copies and the messages they caused; sorted
	searched  eventstore.Position    // the end of the archive when it was searched
	match     logMatch
}

// PlannedMessage is a message of an ErasurePlan.
type PlannedMessage struct {
	MessageID eventstore.MessageID
	Channel   string
	Effect    bool // caused by a selected message; erased only with Selection.WithEffects
	Lost      bool // the message is not in the log; only Eraser.Plan sets it
	Foreign   bool // do not erase this ID in the log: it may be another message's, or another database may have selected it

	at time.Time
}

// listedEffects is the maximum number of effects (messages caused by the selected ones) in a plan that lists them
// without erasing them.
const listedEffects = 10_000

// PlanErasure returns the plan for a dry run. It also lists the messages caused by the selected ones, even if the
// selection does not erase them.
func (r *Reader) PlanErasure(ctx context.Context, selection Selection) (*ErasurePlan, error) {
	return r.planErasure(ctx, selection, true)
}

func (r *Reader) planErasure(ctx context.Context, selection Selection, list bool) (plan *ErasurePlan, err error) {
	if err := selection.check(); err != nil {
		return nil, err
	}
	ctx, skipped := SkipDamaged(ctx)
	err = r.Read(ctx, func(s *Snapshot) error {
		plan = &ErasurePlan{selection: selection}
		last := min(s.Last, cmp.Or(selection.To, s.Last))
		if err := plan.extend(s, last, s.erasing, list); err != nil {
			return err
		}
		plan.Damaged = skipped()
		for i, m := range plan.Messages {
			_, interrupted := slices.BinarySearch(s.erasing, m.MessageID)
			plan.Messages[i].Foreign = interrupted || eventstore.Position(m.MessageID) > last
		}
		return nil
	})
	return plan, err
}

// erased returns the messages that the plan erases.
func (plan *ErasurePlan) erased() (ids []eventstore.MessageID) {
	for _, m := range plan.Messages {
		if !m.Effect || plan.selection.WithEffects {
			ids = append(ids, m.MessageID)
		}
	}
	return ids
}

// reaches reports whether the plan covers a message, directly or through a related one, even if it is already erased.
func (plan *ErasurePlan) reaches(id eventstore.MessageID) bool {
	_, found := slices.BinarySearch(plan.reached, id)
	return found
}

// extend adds to the plan the matching messages between the end of its previous search and the position last. It then
// collects again the selected messages' relatives (corrections, and partial copies in forked streams) and the messages
// that they caused. For the IDs in the others parameter, it collects only relatives.
func (plan *ErasurePlan) extend(s *Snapshot, last eventstore.Position, others []eventstore.MessageID, list bool) error {
	p := &planner{Snapshot: s, found: map[eventstore.MessageID]*PlannedMessage{}}
	more, err := p.search(&plan.selection, plan.searched+1, last)
	if err != nil {
		return err
	}
	plan.selected, plan.searched = append(plan.selected, more...), min(last, s.Last)
	if err := p.add(plan.selected, false); err != nil {
		return err
	}
	for len(p.causes) > 0 && (plan.selection.WithEffects || list) && !plan.Truncated {
		if err := p.addEffects(last, plan.selection.WithEffects); err != nil {
			return err
		}
		plan.Truncated = !plan.selection.WithEffects && p.effects > listedEffects
	}
	if err := p.add(others, false); err != nil {
		return err
	}
	plan.Messages, plan.reached = nil, slices.Sorted(maps.Keys(p.found))
	for _, id := range plan.reached {
		if m := p.found[id]; m != nil {
			plan.Messages = append(plan.Messages, *m)
		}
	}
	return nil
}

// planner uses the archive's indexes to find the messages of an ErasurePlan.
type planner struct {
	*Snapshot
	found   map[eventstore.MessageID]*PlannedMessage // nil if the message is already erased or not in the archive
	causes  []eventstore.MessageID                   // messages and copies still to be searched for the messages that they caused
	effects int
}

// search returns the origin IDs of the messages between positions low and high that match the selection r.
func (p *planner) search(r *Selection, low, high eventstore.Position) (origins []eventstore.MessageID, err error) {
	ids, headers := slices.Sorted(slices.Values(r.MessageIDs)), erasure.ParseHeaders(r.Headers)
	q := search{low: low, high: high, may: mayArrive(r.erasure().Channels, r.RoutingKey)}
	if r.MessageIDs != nil {
		q.may = func(k *keys) bool { return len(k.Arrivals) > 0 && hasAny(k.Named, ids...) }
	}
	err = p.each(q, func(e *wire.Event) (bool, error) {
		all := originsOf(e)
		if all == nil || e.Origins != nil && r.MessageIDs == nil && r.Channel == "" && r.RoutingKey == nil { // skip copies when selecting by headers alone, which already matches the original
			return true, nil
		}
		for i, key := range erasure.KeysOf(e) {
			if _, named := slices.BinarySearch(ids, e.Messages[i]); i >= len(all) || !named && !r.chooses(e.Channel, key) {
				continue
			}
			origin := e
			if e.Origins != nil {
				if origin, err = p.Event(eventstore.Position(all[i])); err != nil {
					return false, err
				}
			}
			// An erased message has an empty key, but must not match a request for messages without a key.
			if origin != nil && (r.MessageIDs != nil || !isErased(origin) && headers.Match(origin.Headers)) {
				origins = append(origins, all[i])
				p.keep(origin.Position)
			}
		}
		return true, nil
	})
	return origins, err
}

// add adds published messages and their relatives: corrections and partial copies in forks.
func (p *planner) add(ids []eventstore.MessageID, effect bool) error {
	for {
		ids = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(ids))), func(id eventstore.MessageID) bool {
			_, known := p.found[id]
			return known || id == 0
		})
		if len(ids) == 0 {
			return nil
		}
		var err error
		if ids, err = p.addGeneration(ids, effect); err != nil {
			return err
		}
	}
}

// addGeneration adds a sorted list of new messages to the plan, and returns those directly related to them by a
// correction or a stream fork.
func (p *planner) addGeneration(ids []eventstore.MessageID, effect bool) (relatives []eventstore.MessageID, err error) {
	places := map[erasure.Place][]eventstore.Position{} // events by stream name and offset; several if the name was reused
	arrive := func(e *wire.Event, i int) {
		if p.causes = append(p.causes, e.Messages[i]); e.Offset != nil {
			place := erasure.Place{Channel: e.Channel, Offset: int64(*e.Offset) + int64(i)}
			places[place] = append(places[place], e.Position)
		}
	}
	for _, id := range ids {
		e, err := p.Event(eventstore.Position(id))
		if p.found[id] = nil; err != nil {
			return nil, err
		} else if e == nil || e.Kind != string(eventstore.MessagePublished) || len(e.Messages) == 0 {
			continue
		}
		if !isErased(e) {
			p.found[id] = &PlannedMessage{MessageID: id, Channel: e.Channel, Effect: effect, at: e.At}
			p.keep(e.Position)
		}
		arrive(e, 0)
		relatives = append(relatives, correctedBy(e))
	}
	q := search{low: eventstore.Position(ids[0]), high: p.Last, may: func(k *keys) bool { return k.mayDeriveFrom(ids) }}
	err = p.each(q, func(e *wire.Event) (bool, error) {
		if _, corrects := slices.BinarySearch(ids, correctedBy(e)); corrects {
			relatives = append(relatives, eventstore.MessageID(e.Position))
		}
		for i := 0; e.Kind == string(eventstore.MessageCopied) && i < min(len(e.Origins), len(e.Messages)); i++ {
			if _, copies := slices.BinarySearch(ids, e.Origins[i]); copies {
				arrive(e, i)
			}
		}
		return true, nil
	})
	if err != nil || len(places) == 0 {
		return relatives, err
	}
	parts, err := p.partsOf(places, eventstore.Position(ids[0]))
	return append(relatives, parts...), err
}

// partsOf returns the partial copies that Durable Streams forks have made of the messages at the given offsets.
func (p *planner) partsOf(places map[erasure.Place][]eventstore.Position, low eventstore.Position) (parts []eventstore.MessageID, err error) {
	names := map[string]bool{}
	for place := range places {
		names[place.Channel] = true
	}
	streams := channelKeys(slices.Collect(maps.Keys(names)))
	err = p.each(search{low: low, high: p.Last, may: func(k *keys) bool { return k.mayFork(streams) }}, func(declared *wire.Event) (bool, error) {
		fork := cutBy(declared)
		if fork == nil {
			return true, nil
		}
		arrived := places[erasure.Place{Channel: fork.Source, Offset: int64(fork.Offset)}]
		if arrived == nil {
			return true, nil
		}
		source, err := p.Channel(fork.Source, declared.Position)
		if err != nil || !slices.ContainsFunc(arrived, func(at eventstore.Position) bool { return source.Declared < at && at < declared.Position }) {
			return true, err
		}
		c, err := p.Channel(declared.Channel, declared.Position)
		if err != nil {
			return false, err
		}
		return true, p.Arrivals([]string{declared.Channel}, declared.Position, cmp.Or(c.Deleted, p.Last), func(e *wire.Event) (bool, error) {
			if e.Origins == nil && e.Offset != nil && *e.Offset == fork.Offset {
				parts = append(parts, eventstore.MessageID(e.Position))
			}
			return orZero(e.Offset) < fork.Offset, nil
		})
	})
	return parts, err
}

// addEffects extends the plan by one level of causation: it adds the messages, up to the position last, that were
// directly caused by those queued in p.causes. Unless all is true, it fetches only enough to exceed the listing limit,
// listedEffects.
func (p *planner) addEffects(last eventstore.Position, all bool) error {
	limit := listedEffects + 1 + len(p.found) // leave room for results that the plan already contains
	if all {
		limit = int(p.Last)
	}
	effects, err := p.Effects(p.causes, last, limit)
	if err != nil {
		return err
	}
	known := len(p.found)
	p.causes = nil
	err = p.add(effects, true)
	p.effects += len(p.found) - known
	return err
}
