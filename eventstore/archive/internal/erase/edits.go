package erase

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// erasures collects the messages and edits recorded in message.erased events.
type erasures struct {
	erasedEventByMessage map[domain.MessageID]domain.Position // maps each message to the position of its message.erased event
	edits                map[domain.Position][]*erasure.Edit  // the edits to apply to each event, in order
	longRenames          []*erasure.Edit                      // kept out of edits, to save memory; see isLongRename
}

func newErasures() *erasures {
	return &erasures{erasedEventByMessage: map[domain.MessageID]domain.Position{}, edits: map[domain.Position][]*erasure.Edit{}}
}

// addEvent adds a message.erased event, and ignores all others.
func (x *erasures) addEvent(e *wire.Event) error {
	if e.Kind != string(eventstore.MessageErased) {
		return nil
	}
	for _, id := range e.Messages {
		x.erasedEventByMessage[id] = cmp.Or(x.erasedEventByMessage[id], e.Position)
	}
	var data struct {
		Edits []erasure.Edit `json:"edits"`
	}
	if len(e.Data) > 0 {
		if err := json.Unmarshal(e.Data, &data); err != nil {
			return fmt.Errorf("read the erasure at position %d: %w", e.Position, err)
		}
	}
	x.add(data.Edits, e.Position)
	return nil
}

// add collects the given erasure edits, but only for events up to the position upTo.
func (x *erasures) add(edits []erasure.Edit, upTo domain.Position) {
	for i := range edits {
		if d := edits[i]; isLongRename(&d) {
			d.Events = slices.DeleteFunc(slices.Clone(d.Events), func(p domain.Position) bool { return p > upTo })
			slices.Sort(d.Events)
			x.longRenames = append(x.longRenames, &d)
			continue
		}
		for _, position := range edits[i].Events {
			if position <= upTo {
				x.edits[position] = append(x.edits[position], &edits[i])
			}
		}
	}
}

// isLongRename reports whether an edit replaces a producer's ID in many events. A producer has one for each append, which can
// be a large part of the archive. No other edit touches that field, so the order of the edits does not matter.
func isLongRename(d *erasure.Edit) bool {
	return len(d.Events) >= 1000 && d.Op == erasure.OpData && slices.Equal(d.Path, []string{"producer"})
}

// editsAt returns the edits of the event at a position.
func (x *erasures) editsAt(p domain.Position) []*erasure.Edit {
	edits := slices.Clip(x.edits[p])
	for _, d := range x.longRenames {
		if _, found := slices.BinarySearch(d.Events, p); found {
			edits = append(edits, d)
		}
	}
	return edits
}

// apply applies the erasures to an event, and reports whether it changed. If limited is true, only the payload and
// headers are erased, because digests written by an earlier release depend on the other fields.
func (x *erasures) apply(e *wire.Event, limited bool) (changed bool, err error) {
	if event := x.erasedEventByMessage[domain.MessageID(e.Position)]; event > 0 && e.Kind == string(eventstore.MessagePublished) && !eventdata.IsErased(e) {
		e.Content = wire.NewContent(nil, e.ContentType, fmt.Appendf(nil, `{"leat-erased": %d}`, event))
		changed = true
	}
	edits := x.editsAt(e.Position)
	if limited || edits == nil {
		return changed, nil
	}
	before := *e
	for _, d := range edits {
		if err := d.Apply(e); err != nil {
			return false, err
		}
	}
	return changed || !reflect.DeepEqual(before, *e), nil
}

// ids returns the messages in ascending order.
func (x *erasures) ids() []domain.MessageID {
	return slices.Sorted(maps.Keys(x.erasedEventByMessage))
}

// affectedPositions returns the events that may change, in ascending order.
func (x *erasures) affectedPositions() []domain.Position {
	all := slices.AppendSeq(PositionsOf(x.ids()), maps.Keys(x.edits))
	for _, d := range x.longRenames {
		all = append(all, d.Events...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Leftovers reports what remains after erasing events that exist only in the archive: fields that could not be erased,
// and related data that is still in the database.
type Leftovers struct {
	Sealed []string           // fields that cannot be erased, because an earlier release's digests depend on them
	Copies []domain.MessageID // copies of the erased messages, whose failures may still be in the statistics

	Unsigned bool // the broker has no signing key, so the archive no longer passes signature verification

	residues []erasure.Residue // the keys, offsets and producers of the erased messages
}

func (left Leftovers) needErasing() bool { return len(left.Copies)+len(left.residues) > 0 }

// erase erases the leftovers in the log.
func (left Leftovers) erase(ctx context.Context, log ErasingSource, actor, reason string) error {
	for some := range slices.Chunk(left.residues, 5000) {
		if err := log.EraseResidues(ctx, actor, reason, some); err != nil {
			return err
		}
	}
	return log.Erase(ctx, actor, reason, left.Copies)
}

// PositionsOf returns the positions at which messages were published.
func PositionsOf(ids []domain.MessageID) []domain.Position {
	positions := make([]domain.Position, len(ids))
	for i, id := range ids {
		positions[i] = domain.Position(id)
	}
	return positions
}

// Erased is what an archive records as erased.
type Erased struct {
	Messages  map[domain.MessageID]time.Time // erased messages with their event times, which distinguish them from another log's
	Schedules map[domain.Position]time.Time  // erased schedule.declared events, with their times
}

// NewErased returns an empty Erased.
func NewErased() Erased {
	return Erased{map[domain.MessageID]time.Time{}, map[domain.Position]time.Time{}}
}

// Collect adds what an archive records as erased.
func Collect(all Erased, s *lookup.Snapshot) error {
	x := newErasures() // erasures not yet applied to the files
	note := func(stored *wire.Event) (bool, error) {
		e := new(*stored)
		_, err := x.apply(e, false)
		if eventdata.IsBlank(e) && e.Kind == string(eventstore.MessagePublished) {
			all.Messages[domain.MessageID(e.Position)] = e.At
		} else if eventdata.IsBlank(e) {
			all.Schedules[e.Position] = e.At
		}
		return true, err
	}
	err := lookup.Each(s, lookup.Search{Low: s.Erased + 1, High: s.Last, May: (*index.Keys).MayErase}, func(e *wire.Event) (bool, error) { return true, x.addEvent(e) })
	for _, p := range x.affectedPositions() {
		if err == nil {
			err = lookup.Each(s, lookup.Search{Low: p, High: p, May: func(*index.Keys) bool { return true }}, note)
		}
	}
	if err != nil {
		return err
	}
	return lookup.Each(s, lookup.Search{High: s.Last, May: func(k *index.Keys) bool { return k.Blanks || !k.Detailed() }}, note)
}
