package erasure

import (
	"slices"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// Relatives returns the messages that Learn found to be tied to the erased ones by a correction (an edited redrive of a
// dead letter): their corrections, and the originals that they correct. These have separate payloads with mostly the
// same data, so the caller must add them to the erasure.
func (s *Subject) Relatives() []eventstore.MessageID { return s.relatives }

func (s *Subject) learnRelatives(kind eventstore.Kind, e *wire.Event) {
	var field string
	switch {
	case kind == eventstore.MessagePublished && s.origins[eventstore.MessageID(e.Position)]:
		field = "correctedOrigin"
	case kind == eventstore.MessageRedriven && slices.ContainsFunc(e.Messages, s.Has):
		field = "correction"
	default:
		return
	}
	if id := number(at(decode(e.Data), field)); id > 0 {
		s.relatives = append(s.relatives, eventstore.MessageID(id))
	}
}
