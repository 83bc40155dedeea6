package trace

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// Limits on the size of a lineage result, and on the events read to compute it.
const (
	maxFamilyDepth      = 100    // maximum generations of copies below the message and its ancestors
	maxEventsPerMember  = 100    // events per message in the result
	eventsPerGeneration = 20_000 // events read per generation, but at least enough to fill each message's history
)

// family is a tree of messages that grows generation by generation.
type family struct {
	view         *history.View
	members      map[domain.MessageID]*lineageNode
	capacityLeft int // how many more messages may be added to the tree
}

// lineageNode is a node of the lineage tree: a message, with links to its copies.
type lineageNode struct {
	Member
	creation      record.Creation
	copyPositions []domain.Position // events that made copies of the member
	lastPosition  domain.Position   // position of the last event read, which may be beyond Events
	copies        []*lineageNode

	correctionID domain.MessageID // the message that replaces this dead letter, or 0

	currentState record.Message // the message's state after the events read so far
	changedAt    time.Time      // when its state changed last
	failures     failureDetails
	departure    departure
}

// walk visits a member and all members below it.
func (r *lineageNode) walk(depth int, visit func(Member)) {
	r.Depth = depth
	visit(r.Member)
	slices.SortFunc(r.copies, func(a, b *lineageNode) int { return cmp.Compare(a.ID, b.ID) })
	for _, c := range r.copies {
		c.SideCopy = r.SideCopy || c.isSideCopy(r.Forwarded)
		c.walk(depth+1, visit)
	}
}

// addWithDescendants adds the given messages to the lineage tree, and then their copies, recursively. The given messages may descend
// from each other. after is a paging cursor for the last of them: only its copies with higher IDs are added.
func (f *family) addWithDescendants(ctx context.Context, first []record.Creation, after domain.MessageID) error {
	generation := first
	for depth := 0; len(generation) > 0; depth++ {
		entered := f.addMembers(generation)
		if err := f.readEvents(ctx, entered); err != nil {
			return err
		}
		if depth == maxFamilyDepth {
			f.capacityLeft = 0
		}
		var err error
		if generation, err = f.readNewCopies(ctx, entered, after); err != nil {
			return err
		}
		if generation, err = f.addCorrections(ctx, entered, generation); err != nil {
			return err
		}
		f.capacityLeft -= len(generation)
		after = 0
	}
	if err := f.explainDepartures(ctx, slices.Collect(maps.Values(f.members))); err != nil {
		return err
	}
	return f.addPauses(ctx)
}

// explainDepartures sets Forwarded and Returned for the given members.
func (f *family) explainDepartures(ctx context.Context, members []*lineageNode) error {
	if err := f.judgeForwards(ctx, members); err != nil {
		return err
	}
	return f.describeReturns(ctx, members)
}

func (f *family) addMembers(generation []record.Creation) []*lineageNode {
	entered := make([]*lineageNode, len(generation))
	for i, b := range generation {
		r := &lineageNode{creation: b, Member: Member{
			ID: b.ID, OriginID: b.Origin, ParentID: b.Parent, Cause: b.Cause, Channel: b.Channel, RoutingKey: b.RoutingKey,
		}}
		entered[i] = r
		f.members[b.ID] = r
		if parent := f.members[b.Parent]; parent != nil {
			parent.copies = append(parent.copies, r)
		}
	}
	return entered
}

// readEvents loads the event history of the given messages of a lineage.
func (f *family) readEvents(ctx context.Context, members []*lineageNode) error {
	list := make([]record.Creation, len(members))
	for i, r := range members {
		list[i] = r.creation
	}
	limit := max(maxEventsPerMember, eventsPerGeneration/len(members)) + 1
	rows, err := f.view.FamilyEvents(ctx, list, limit)
	if err != nil {
		return err
	}
	for len(rows) > 0 {
		n := slices.IndexFunc(rows, func(e history.FamilyEvent) bool { return e.MessageOrdinal != rows[0].MessageOrdinal })
		if n < 0 {
			n = len(rows)
		}
		members[rows[0].MessageOrdinal-1].buildHistory(rows[:n], limit)
		rows = rows[n:]
	}
	return nil
}

// buildHistory builds the message's history from its events, which were read with the given limit.
func (r *lineageNode) buildHistory(events []history.FamilyEvent, limit int) {
	now := events[0].Now
	whole := len(events) < limit
	for _, e := range events {
		if e.Kind == eventstore.MessageRouted && !e.MarksSearchEnd {
			r.copyPositions = append(r.copyPositions, e.Position)
		}
		if e.Kind == eventstore.MessageRedriven && !e.MarksSearchEnd {
			r.correctionID = record.CorrectionIDOf(e.Data)
		}
	}
	// If the event search stopped early, truncate the history there and mark it incomplete. Anything after that point
	// is a later republish.
	if cut := slices.IndexFunc(events, func(e history.FamilyEvent) bool { return e.MarksSearchEnd }); cut >= 0 {
		whole = false
		events = events[:cut]
	} else if !whole {
		events = events[:limit-1]
	}
	m := record.InitialMessage(&r.creation)
	for _, e := range events {
		before := m.State
		record.Apply(&m, &e.Event.Event)
		if m.State != before {
			r.changedAt = e.At
		}
		if _, moves := record.Transitions[e.Kind]; moves {
			r.failures.applyEvent(&e.Event.Event)
		}
		r.departure.applyEvent(&e.Event.Event)
		r.lastPosition = e.Position
		if len(r.Events) < maxEventsPerMember {
			e.Channel = r.Channel
			r.Events = append(r.Events, e.Event)
		}
	}
	r.currentState = m
	if whole {
		record.ApplyImplicitChanges(&m, now, r.creation.Deleted)
		r.State = m.State
	}
	if n := len(r.Events); !whole || n < len(events) {
		r.NextEvents = request.Cursor(r.creation.ID).String()
		if n > 0 {
			r.NextEvents = request.Cursor(r.Events[n-1].Position).String()
		}
	}
}

// readNewCopies returns the members' copies that are not yet in the family, up to its size limit. A member gets a cursor if
// some of its copies may be missing.
func (f *family) readNewCopies(ctx context.Context, of []*lineageNode, after domain.MessageID) ([]record.Creation, error) {
	var parents []domain.MessageID
	var routes []routedEventRef
	for _, r := range of {
		for _, position := range r.copyPositions {
			parents = append(parents, r.ID)
			routes = append(routes, routedEventRef{r.ID, position})
		}
	}
	if len(parents) == 0 {
		return nil, nil
	}
	var known []domain.MessageID
	for _, r := range of {
		known = append(known, r.ID)
	}
	found, err := readCopies(ctx, f.view, routes, known, after, f.capacityLeft+1)
	if err != nil || len(found) <= f.capacityLeft {
		return found, err
	}
	missing := found[f.capacityLeft].Parent
	found = found[:f.capacityLeft]
	last := map[domain.MessageID]domain.MessageID{}
	for _, b := range found {
		last[b.Parent] = b.ID
	}
	for _, parent := range parents[slices.Index(parents, missing):] {
		f.members[parent].NextCopies = request.Cursor(max(last[parent], parent, after)).String()
	}
	return found, nil
}

// addCorrections appends the messages that correct the given relatives to next, the following level of the lineage,
// which already has their copies. If the lineage has reached its size limit, the relative gets a paging cursor instead.
func (f *family) addCorrections(ctx context.Context, of []*lineageNode, next []record.Creation) ([]record.Creation, error) {
	for _, r := range of {
		if r.correctionID == 0 || f.members[r.correctionID] != nil || r.NextCopies != "" {
			continue
		}
		if len(next) >= f.capacityLeft {
			last := r.ID
			for _, b := range next {
				if b.Parent == r.ID {
					last = max(last, b.ID)
				}
			}
			r.NextCopies = request.Cursor(last).String()
			continue
		}
		found, err := f.view.Ancestry(ctx, r.correctionID, 0) // empty if the correction is no longer in the log
		if err != nil {
			return nil, err
		}
		next = append(next, found...)
	}
	return next, nil
}
