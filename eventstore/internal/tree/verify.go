package tree

import (
	"encoding/json"
	"fmt"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Claim asserts that an erasure gave an event field its current value. The Merkle leaf covers only the original value,
// so it cannot confirm the new one. A verifier must therefore also call Check, and find the matching erasure with
// Erasures.
type Claim struct {
	Rewrite
	Index   int             // index of the field in the leaf
	Marker  domain.Position // the erasure that the headers of a published message name; 0 for other events
	After   domain.Position // the log.resealed event of the field's previous rewrite, if known
	Partial bool            // only part of the old value was removed, so the erasure alone does not determine the new one

	looksErased bool
}

// Claims returns the field changes, attributed to erasures but not yet verified, that have led to an event's current
// commitments (salted hashes).
func (s *Segment) Claims(e *wire.Event, c *Commitments) (claims []Claim) {
	for field := 0; field < FieldCount && s.rewrites != nil; field++ {
		if claim, found := s.rewrites[rewriteKey{e.Position, FieldNames[field], c[field]}]; found {
			claim.Index = field
			claim.Marker = erasureEventPosition(e)
			claim.Partial = field == Data && len(e.Data) > 0
			claim.looksErased = looksErased(e, field)
			claims = append(claims, claim)
		}
	}
	return claims
}

// Check returns an error if the rewritten field holds a value that no erasure could have written.
func (c *Claim) Check() error {
	if c.looksErased {
		return nil
	}
	return fmt.Errorf("the %s of event %d was replaced by a value that no erasure produces", c.Field, c.Position)
}

// Unaccounted returns the error for a rewritten field that no message.erased event explains.
func (c *Claim) Unaccounted() error {
	return fmt.Errorf("the %s of event %d was rewritten, but no message.erased event accounts for it", c.Field, c.Position)
}

// Verify compares the segment with the events passed to Hash, which must be all of its events and no others. It returns
// their checked claims (field changes attributed to erasures), and forgets the events.
func (s *Segment) Verify() ([]Claim, error) {
	defer s.Forget()
	claims := s.rewriteClaims
	gone := s.Events() - int64(len(s.leaves))
	if s.foreignEventPosition > 0 {
		return nil, fmt.Errorf("event %d was not sealed", s.foreignEventPosition)
	}
	if gone > 0 {
		return nil, fmt.Errorf("%d events are gone", gone)
	}
	for i := range claims {
		if err := claims[i].Check(); err != nil {
			return nil, err
		}
	}
	return claims, s.Check()
}

// Begun reports whether Hash has seen an event.
func (s *Segment) Begun() bool { return len(s.leaves) > 0 || s.foreignEventPosition > 0 }

// Follows reports whether the segment extends the Merkle tree exactly where the given earlier segment ends, and its
// root covers that earlier tree.
func (s *Segment) Follows(before *Stored) bool {
	return s.From > before.To && s.To >= s.From && s.Continues(before.Size, before.Root) && s.checkRoot() == nil
}

// CheckTimes returns an error if an event has a timestamp more precise than the microseconds that a leaf covers.
func CheckTimes(e *wire.Event) error {
	for _, t := range []*time.Time{&e.At, e.DueAt, e.ExpiresAt} {
		if t != nil && t.Nanosecond()%int(time.Microsecond) != 0 {
			return fmt.Errorf("the time %s is finer than what was sealed", t.Format(time.RFC3339Nano))
		}
	}
	return nil
}

// Erasures collects the changes recorded by message.erased events. The zero value is empty.
type Erasures struct {
	messageErasurePairs map[[2]domain.Position]bool // set of pairs: a message's position, and that of its message.erased event
	edits               map[eventField][]domain.Position
}

// eventField is a field of an event.
type eventField struct {
	position domain.Position
	field    string
}

// Note adds a message.erased event, and ignores all others. An event that cannot be read accounts for nothing.
func (x *Erasures) Note(e *wire.Event) {
	if e.Kind != "message.erased" {
		return
	}
	if x.messageErasurePairs == nil {
		x.messageErasurePairs = map[[2]domain.Position]bool{}
		x.edits = map[eventField][]domain.Position{}
	}
	for _, id := range e.Messages {
		x.messageErasurePairs[[2]domain.Position{domain.Position(id), e.Position}] = true
	}
	var data struct {
		Edits []struct {
			Events []domain.Position `json:"events"`
			Op     string            `json:"op"`
		} `json:"edits"`
	}
	if json.Unmarshal(e.Data, &data) != nil {
		return
	}
	for _, edit := range data.Edits {
		for _, field := range fieldsChangedByOp(edit.Op) {
			for _, position := range edit.Events {
				at := eventField{position, FieldNames[field]}
				x.edits[at] = append(x.edits[at], e.Position)
			}
		}
	}
}

// fieldsChangedByOp returns the fields that an erasure.Op changes.
func fieldsChangedByOp(op string) []int {
	switch op {
	case "routingKey":
		return []int{RoutingKey}
	case "contentType":
		return []int{ContentType}
	case "headers":
		return []int{Headers}
	case "keys":
		return []int{RoutingKey, Data}
	default:
		return []int{Data}
	}
}

// Account returns the position of the message.erased event that explains a rewritten field, or 0. A published message
// and its erasure must refer to each other. For other events, the erasure must list an edit of the field that no
// earlier rewrite has already used.
func (x *Erasures) Account(c *Claim) domain.Position {
	if c.Marker > c.Position && x.messageErasurePairs[[2]domain.Position{c.Position, c.Marker}] {
		return c.Marker
	}
	for _, erasure := range x.edits[eventField{c.Position, c.Field}] {
		if c.Marker == 0 && erasure > max(c.Position, c.After) && (c.Event == 0 || erasure < c.Event) {
			return erasure
		}
	}
	return 0
}
