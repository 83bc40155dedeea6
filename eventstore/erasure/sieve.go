package erasure

import (
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Sieve returns a test for the events that an erasure of the Subject's messages and producers can do without.
//
// Learn keeps every event with the state of a stream, a circuit or the catalog, because a later event may tie it to the
// messages. A caller that reads the same events again can leave out those of other people, so that its memory does not
// grow with their number. It has to read them once more if it then finds further messages or producers.
func (s *Subject) Sieve() (unrelated func(*wire.Event) bool) {
	p := s.newPlanner(nil)
	p.unerasableKeys = nil // the plan has to name what seals keep
	for place, m := range p.messageByOffset {
		p.messageByOffset[place] = &Message{Place: place, Key: m.Key}
	}
	names := s.namesInAnyChannel()
	return func(e *wire.Event) bool {
		// kinds: personal - arrives - settles - message.delivered - mirror.skipped - schedule.declared - config.applied - projection.failed - projection.retried - projection.skipped
		switch domain.Kind(e.Kind) {
		case eventstore.ProducerAdvanced, eventstore.StreamIndexed, eventstore.PointAltered,
			eventstore.CircuitOpened, eventstore.CircuitHalfOpened, eventstore.CircuitClosed:
			return !p.wouldEdit(candidateOf(e, false))
		case eventstore.CatalogSnapshot, eventstore.LogDropped:
			return !s.stateMayHave(candidateOf(e, false), names)
		default:
			return false
		}
	}
}

func (p *planner) wouldEdit(e *editCandidate) bool {
	p.edits = nil
	clear(p.editIndex)
	clear(p.renames)
	p.planEvent(e)
	return p.edits != nil
}

// namesInAnyChannel returns the routing keys, producers and Stream-Seq values to erase. Snapshots name channels by IDs,
// which the Subject may not know yet.
func (s *Subject) namesInAnyChannel() map[string]bool {
	names := map[string]bool{}
	if key := s.selection.RoutingKey; key != nil {
		names[*key] = true
	}
	for _, keys := range []map[Key]bool{s.Keys(), s.producersToErase, s.streamSeqsToErase} {
		for k := range keys {
			names[k.Name] = true
		}
	}
	return names
}

// stateMayHave reports whether a catalog.snapshot or log.dropped event has one of the names, or is needed for another reason.
func (s *Subject) stateMayHave(e *editCandidate, names map[string]bool) bool {
	var t Traces
	s.addStateTraces(&t, e)
	found := t.Topics&^topicProducers != 0 || slices.ContainsFunc(t.Keys, func(key string) bool { return names[key] })
	s.eachProducerPath(e, func(_ string, path ...string) {
		name := asText(valueAtPath(e.data, appendPath(path, "producer")...))
		if name == "" {
			name = asText(valueAtPath(e.data, appendPath(path, "seq")...))
		}
		found = found || names[name]
	})
	return found
}
