// Package erase plans erasures in an archive, and rewrites its files. Package erasure describes the whole path.
package erase

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// Selection selects messages as an erasure does: by their ids, or by all other fields that are set.
type Selection struct {
	MessageIDs []domain.MessageID
	Channel    string
	RoutingKey *string
	Headers    json.RawMessage

	WithEffects bool // also select the messages that the selected ones caused, transitively
	// To is the last position that a plan searches. Default: the end of the archive.
	To domain.Position `json:"-"`
}

func (r *Selection) check() error {
	if err := json.Unmarshal(r.Headers, new(map[string]json.RawMessage)); len(r.Headers) > 0 && err != nil {
		return fmt.Errorf("read headers: %w", err)
	}
	return nil
}

// toErasureSelection converts r to an erasure.Selection, which is used to find matching data outside messages, such as in
// schedules.
func (r *Selection) toErasureSelection() erasure.Selection {
	selection := erasure.Selection{RoutingKey: r.RoutingKey, Headers: erasure.ParseHeaders(r.Headers)}
	if r.Channel != "" {
		selection.Channels = []string{r.Channel}
	}
	return selection
}

// matchesKey reports whether a channel and routing key match the selection. It does not check headers.
func (r *Selection) matchesKey(channel, key string) bool {
	return r.MessageIDs == nil && (r.Channel == "" || channel == r.Channel) && (r.RoutingKey == nil || key == *r.RoutingKey)
}

func (r *Selection) byHeadersAlone() bool {
	return r.MessageIDs == nil && r.Channel == "" && r.RoutingKey == nil
}

// ErasurePlan lists the messages that an erasure removes from an archive: the selected ones, their corrections (edited
// dead letters), their partial copies in forked streams, the snapshots that contain them, and the effects of all these (the
// messages that they caused).
type ErasurePlan struct {
	Messages []PlannedMessage // published messages not yet erased, in ascending order
	// Truncated means that the list of effects is incomplete. That can happen
	// only if effects are listed without being erased.
	Truncated bool
	// Damaged is ArchiveDamaged if the plan leaves out files that may hold further messages, and otherwise nil.
	Damaged error
	// OldVersions is a warning if the archive's bucket keeps, or may keep, the files that the erasure replaces.
	OldVersions string

	selection  Selection
	selected   []domain.MessageID // messages that match the selection, including those already erased
	relatedIDs []domain.MessageID // selected messages, their corrections, fork copies and the messages they caused; sorted
	searchedTo domain.Position    // the end of the archive when it was searched
	intactTo   domain.Position    // the search has come this far without leaving out a damaged file
	checkpoint func() error       // called whenever intactTo may have grown; may be nil
	unusedIDs  unusedLogIDs
}

// Searched returns all messages up to a position that match the selection, so that another search can go on from there. It also
// works for the plan of a search that has failed, which may be nil.
func (plan *ErasurePlan) Searched() (selected []domain.MessageID, to domain.Position) {
	if plan == nil {
		return nil, 0
	}
	return plan.selected, plan.intactTo
}

// PlannedMessage is a message of an ErasurePlan.
type PlannedMessage struct {
	MessageID domain.MessageID
	Channel   string
	Effect    bool // caused by a selected message; erased only with Selection.WithEffects
	Lost      bool // the message is not in the log; only Eraser.Plan sets it
	Foreign   bool // do not erase this ID in the log: it may be another message's, or another database may have selected it

	publishedAt time.Time
}

// maxListedEffects is the maximum number of effects in a plan that lists them
// without erasing them.
const maxListedEffects = 10_000

// Plan finds the messages of an erasure. With list, it includes effects that the selection does not erase.
func Plan(ctx context.Context, r *lookup.Reader, selection Selection, list bool) (plan *ErasurePlan, err error) {
	if err := selection.check(); err != nil {
		return nil, err
	}
	ctx, skipped := layout.SkipDamaged(ctx)
	err = r.Read(ctx, func(s *lookup.Snapshot) error {
		plan = &ErasurePlan{selection: selection}
		last := min(s.Last, cmp.Or(selection.To, s.Last))
		if err := plan.extendSearchTo(s, last, lookup.Interrupted(s), list); err != nil {
			return err
		}
		plan.Damaged = skipped()
		for i, m := range plan.Messages {
			_, interrupted := slices.BinarySearch(lookup.Interrupted(s), m.MessageID)
			plan.Messages[i].Foreign = interrupted || domain.Position(m.MessageID) > last
		}
		return nil
	})
	return plan, err
}

// Targets returns the messages that the plan erases.
func Targets(plan *ErasurePlan) (ids []domain.MessageID) {
	for _, m := range plan.Messages {
		if !m.Effect || plan.selection.WithEffects {
			ids = append(ids, m.MessageID)
		}
	}
	return ids
}

// includes reports whether the plan covers a message, directly or through a related one, even if it is already erased.
func (plan *ErasurePlan) includes(id domain.MessageID) bool {
	_, found := slices.BinarySearch(plan.relatedIDs, id)
	return found
}

// extendSearchTo adds to the plan the matching messages between the end of its previous search and the position last. It then
// collects again the selected messages' relatives (corrections, partial copies in forked streams, and snapshots) and the
// messages that they caused. For the IDs in the others parameter, it collects only relatives.
func (plan *ErasurePlan) extendSearchTo(s *lookup.Snapshot, last domain.Position, others []domain.MessageID, list bool) error {
	p := &planner{Snapshot: s, last: last, messagesByID: map[domain.MessageID]*PlannedMessage{}}
	if err := plan.selectUpTo(p, last); err != nil {
		return err
	}
	plan.searchedTo = max(plan.searchedTo, min(last, s.Last))
	if err := p.add(plan.selected, false); err != nil {
		return err
	}
	for len(p.pendingCauseIDs) > 0 && (plan.selection.WithEffects || list) && !plan.Truncated {
		if err := p.addCausedMessages(last, plan.selection.WithEffects); err != nil {
			return err
		}
		plan.Truncated = !plan.selection.WithEffects && p.causedMessageCount > maxListedEffects
	}
	if err := p.add(others, false); err != nil {
		return err
	}
	plan.Messages = nil
	plan.relatedIDs = slices.Sorted(maps.Keys(p.messagesByID))
	for _, id := range plan.relatedIDs {
		if m := p.messagesByID[id]; m != nil {
			plan.Messages = append(plan.Messages, *m)
		}
	}
	return nil
}

// planner uses the archive's indexes to find the messages of an ErasurePlan.
type planner struct {
	*lookup.Snapshot
	last               domain.Position                      // where the erasure ends
	messagesByID       map[domain.MessageID]*PlannedMessage // nil if the message is already erased or not in the archive
	pendingCauseIDs    []domain.MessageID                   // messages and copies still to be searched for the messages that they caused
	causedMessageCount int
}

// add adds published messages and their relatives: corrections, partial copies in forks, and snapshots.
func (p *planner) add(ids []domain.MessageID, effect bool) error {
	for {
		ids = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(ids))), func(id domain.MessageID) bool {
			_, known := p.messagesByID[id]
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
// correction, a stream fork or a snapshot.
func (p *planner) addGeneration(ids []domain.MessageID, effect bool) (relatives []domain.MessageID, err error) {
	places := map[erasure.Place][]domain.Position{} // events by stream name and offset; several if the name was reused
	events := entityEvents{}
	arrive := func(e *wire.Event, i int) {
		p.pendingCauseIDs = append(p.pendingCauseIDs, e.Messages[i])
		if e.Offset != nil {
			place := erasure.Place{Channel: e.Channel, Offset: int64(*e.Offset) + int64(i)}
			places[place] = append(places[place], e.Position)
			events.add(e, i)
		}
	}
	for _, id := range ids {
		e, err := p.Event(domain.Position(id))
		p.messagesByID[id] = nil
		if err != nil {
			return nil, err
		} else if e == nil || e.Kind != string(eventstore.MessagePublished) || len(e.Messages) == 0 {
			continue
		}
		if !eventdata.IsErased(e) {
			p.messagesByID[id] = &PlannedMessage{MessageID: id, Channel: e.Channel, Effect: effect, publishedAt: e.At}
			lookup.Keep(p.Snapshot, e.Position)
		}
		arrive(e, 0)
		relatives = append(relatives, eventdata.CorrectedBy(e))
	}
	q := lookup.Search{Low: domain.Position(ids[0]), High: p.Last, May: func(k *index.Keys) bool { return k.MayDeriveFrom(ids) }}
	err = lookup.Each(p.Snapshot, q, func(e *wire.Event) (bool, error) {
		if _, corrects := slices.BinarySearch(ids, eventdata.CorrectedBy(e)); corrects {
			relatives = append(relatives, domain.MessageID(e.Position))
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
	parts, err := p.findForkCopies(places, domain.Position(ids[0]))
	if err != nil {
		return nil, err
	}
	snapshots, err := p.findSnapshots(events, domain.Position(ids[0]))
	return slices.Concat(relatives, parts, snapshots), err
}

// findForkCopies returns the partial copies that Durable Streams forks have made of the messages at the given offsets.
func (p *planner) findForkCopies(places map[erasure.Place][]domain.Position, low domain.Position) (parts []domain.MessageID, err error) {
	names := map[string]bool{}
	for place := range places {
		names[place.Channel] = true
	}
	streams := index.ChannelKeys(slices.Collect(maps.Keys(names)))
	err = lookup.Each(p.Snapshot, lookup.Search{Low: low, High: p.Last, May: func(k *index.Keys) bool { return k.MayFork(streams) }}, func(declared *wire.Event) (bool, error) {
		fork := eventdata.CutBy(declared)
		if fork == nil {
			return true, nil
		}
		arrived := places[erasure.Place{Channel: fork.Source, Offset: int64(fork.Offset)}]
		if arrived == nil {
			return true, nil
		}
		source, err := p.Channel(fork.Source, declared.Position)
		if err != nil || !slices.ContainsFunc(arrived, func(at domain.Position) bool { return source.Declared < at && at < declared.Position }) {
			return true, err
		}
		c, err := p.Channel(declared.Channel, declared.Position)
		if err != nil {
			return false, err
		}
		return true, p.Arrivals([]string{declared.Channel}, declared.Position, cmp.Or(c.Deleted, p.Last), func(e *wire.Event) (bool, error) {
			if e.Origins == nil && e.Offset != nil && *e.Offset == fork.Offset {
				parts = append(parts, domain.MessageID(e.Position))
			}
			return eventdata.OrZero(e.Offset) < fork.Offset, nil
		})
	})
	return parts, err
}

// addCausedMessages extends the plan by one level of causation: it adds the messages, up to the position last, that were
// directly caused by those queued in p.causes. Unless all is true, it fetches only enough to exceed the listing limit,
// maxListedEffects.
func (p *planner) addCausedMessages(last domain.Position, all bool) error {
	limit := maxListedEffects + 1 + len(p.messagesByID) // leave room for results that the plan already contains
	if all {
		limit = int(p.Last)
	}
	effects, err := p.Effects(p.pendingCauseIDs, last, limit)
	if err != nil {
		return err
	}
	known := len(p.messagesByID)
	p.pendingCauseIDs = nil
	err = p.add(effects, true)
	p.causedMessageCount += len(p.messagesByID) - known
	return err
}
