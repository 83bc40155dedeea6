package erasure

import (
	"slices"

	"leat/eventstore/domain"
)

// advanceGroup identifies the producer.advanced events that an erasure treats alike. There is one event for each append, so a
// Subject keeps only the first of a group, and the positions of the others.
type advanceGroup struct {
	producer   Key
	uneditable bool
}

// mergeAdvance adds a producer.advanced event to an earlier one of its group, and reports whether there is one.
func (s *Subject) mergeAdvance(e *editCandidate) bool {
	group := advanceGroup{Key{e.channel, asText(valueAtPath(e.data, "producer"))}, e.uneditable}
	if group.producer.Name == "" { // each Stream-Seq value is erased by itself
		return false
	}
	first := s.firstAdvances[group]
	if first == nil {
		s.firstAdvances[group] = e
		return false
	}
	if e.position != first.position {
		first.repeats = append(first.repeats, e.position)
	}
	return true
}

// sortRepeats allows for events that were learned twice, or out of order.
func (s *Subject) sortRepeats() {
	for _, first := range s.firstAdvances {
		slices.Sort(first.repeats)
		first.repeats = slices.Compact(first.repeats)
	}
}

// isCandidate reports whether the Subject has kept the event at a position, by itself or merged into another.
func (p *planner) isCandidate(position domain.Position) bool {
	for _, first := range p.firstAdvances {
		if _, found := slices.BinarySearch(first.repeats, position); found {
			return true
		}
	}
	return p.editCandidates[position] != nil
}
