package archive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"

	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// erasures collects the messages and edits recorded in message.erased events.
type erasures struct {
	messages map[eventstore.MessageID]eventstore.Position // maps each message to the position of its message.erased event
	edits    map[eventstore.Position][]*erasure.Edit      // the edits to apply to each event, in order
}

func newErasures() *erasures {
	return &erasures{map[eventstore.MessageID]eventstore.Position{}, map[eventstore.Position][]*erasure.Edit{}}
}

// note adds a message.erased event, and ignores all others.
func (x *erasures) note(e *wire.Event) error {
	if e.Kind != string(eventstore.MessageErased) {
		return nil
	}
	for _, id := range e.Messages {
		x.messages[id] = cmp.Or(x.messages[id], e.Position)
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
func (x *erasures) add(edits []erasure.Edit, upTo eventstore.Position) {
	for i := range edits {
		for _, position := range edits[i].Events {
			if position <= upTo {
				x.edits[position] = append(x.edits[position], &edits[i])
			}
		}
	}
}

// apply applies the erasures to an event, and reports whether it changed. If limited is true, only the payload and
// headers are erased, because digests written by an earlier release depend on the other fields.
func (x *erasures) apply(e *wire.Event, limited bool) (changed bool, err error) {
	if event := x.messages[eventstore.MessageID(e.Position)]; event > 0 && e.Kind == string(eventstore.MessagePublished) && !isErased(e) {
		e.Content, changed = wire.NewContent(nil, e.ContentType, fmt.Appendf(nil, `{"leat-erased": %d}`, event)), true
	}
	edits := x.edits[e.Position]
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

// isErased reports whether a published message has had its payload and headers erased. A consumer that forwards an
// erased message also publishes its marker header, but that header then refers to an erasure older than the new
// message.
func isErased(e *wire.Event) bool {
	digits, marked := bytes.CutPrefix(e.Headers, []byte(`{"leat-erased": `))
	if !marked || len(e.Bytes()) > 0 {
		return false
	}
	erasure, err := strconv.ParseInt(string(bytes.TrimSuffix(digits, []byte("}"))), 10, 64)
	return err == nil && eventstore.Position(erasure) > e.Position
}

// isBlank reports whether an event is that of an erased message or schedule.
func isBlank(e *wire.Event) bool {
	return e.Kind == string(eventstore.MessagePublished) && isErased(e) ||
		e.Kind == string(eventstore.ScheduleDeclared) && bytes.Contains(e.Data, []byte(`{"leat-erased": true}`))
}

// ids returns the messages in ascending order.
func (x *erasures) ids() []eventstore.MessageID { return slices.Sorted(maps.Keys(x.messages)) }

// positions returns the events that may change, in ascending order.
func (x *erasures) positions() []eventstore.Position {
	all := slices.AppendSeq(positionsOf(x.ids()), maps.Keys(x.edits))
	slices.Sort(all)
	return slices.Compact(all)
}

// Leftovers reports what remains after erasing events that exist only in the archive: fields that could not be erased,
// and related data that is still in the database.
type Leftovers struct {
	Sealed []string               // fields that cannot be erased, because an earlier release's digests depend on them
	Keys   []erasure.Key          // keys of versioned streams whose messages are all erased, but whose versions are still in the log
	Copies []eventstore.MessageID // copies of the erased messages, whose failures may still be in the statistics

	Unsigned bool // the broker has no signing key, so the archive no longer passes signature verification

	residues []erasure.Residue // they include Keys
}

// residueSource is an ErasingSource that also follows residues. It returns errors.ErrUnsupported if the broker is too old.
type residueSource interface {
	EraseResidues(ctx context.Context, actor, reason string, residues []erasure.Residue) error
}

// erase erases the leftovers in the log.
func (left Leftovers) erase(ctx context.Context, log ErasingSource, actor, reason string) error {
	if source, ok := log.(residueSource); ok {
		for some := range slices.Chunk(left.residues, 5000) {
			if err := source.EraseResidues(ctx, actor, reason, some); err == nil {
				left.Keys = nil
			} else if !errors.Is(err, errors.ErrUnsupported) {
				return err
			}
		}
	}
	return log.Erase(ctx, actor, reason, left.Copies, left.Keys)
}
