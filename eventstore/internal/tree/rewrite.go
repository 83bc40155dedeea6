package tree

import (
	"fmt"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Rewrite records that an erasure has changed a field of an event in the Merkle tree. It holds the commitments (salted
// hashes) of the old and the new value. Neither reveals anything without its salt, and the old salt is destroyed.
type Rewrite struct {
	Position domain.Position `json:"position"`
	Field    string          `json:"field"`
	Sealed   domain.Digest   `json:"sealed,omitzero"` // salted hash of the original value, as in the Merkle leaf
	Now      domain.Digest   `json:"now,omitzero"`

	Event domain.Position `json:"-"` // the log.resealed event that records this rewrite, if known
}

// Resealed is the data of a log.resealed event about an erasure.
type Resealed struct {
	Rewrites []Rewrite `json:"rewrites"`
}

// Allowed reports whether an erasure can have made the change: it never puts in a payload.
func (r *Rewrite) Allowed() bool { return r.Field != FieldNames[Payload] || r.Now == domain.Digest{} }

type rewriteKey struct {
	position      domain.Position
	field         string
	currentDigest domain.Digest
}

func (s *Segment) indexRewrite(r Rewrite) {
	if s.rewrites == nil {
		s.rewrites = map[rewriteKey]Claim{}
		s.resealedAt = map[eventField]domain.Position{}
	}
	key := rewriteKey{r.Position, r.Field, r.Now}
	if _, known := s.rewrites[key]; !known && r.Allowed() {
		at := eventField{r.Position, r.Field}
		s.rewrites[key] = Claim{Rewrite: r, After: s.resealedAt[at]}
		s.resealedAt[at] = r.Event
	}
}

// restorePreErasureCommitments replaces the commitments (salted hashes) of fields that an erasure has rewritten with the original ones, which
// the Merkle leaf contains.
func (s *Segment) restorePreErasureCommitments(position domain.Position, c *Commitments) {
	if s.rewrites == nil {
		return
	}
	for field := range c {
		if r, found := s.rewrites[rewriteKey{position, FieldNames[field], c[field]}]; found {
			c[field] = r.Sealed
		}
	}
}

// Current returns the salted hashes of an event's current field values, or false if the event is not in the segment.
func (s *Segment) Current(e *wire.Event) (Commitments, bool) {
	index, member := s.Index(e.Position)
	if !member {
		return Commitments{}, false
	}
	return s.fieldCommitments(index, e), true
}

// Redact records an erasure's changes to an event, by comparing its fields with the salted hashes that Current returned
// beforehand. For each changed field, it destroys the old salt, picks a new one if a value remains, and appends to
// Rewrites. Call SaveSalts after the last event.
func (s *Segment) Redact(before Commitments, e *wire.Event) error {
	index, _ := s.Index(e.Position)
	sealed := before
	after := s.fieldCommitments(index, e)
	s.restorePreErasureCommitments(e.Position, &sealed)
	for field, value := range ValuesOf(e) {
		if after[field] == before[field] {
			continue
		}
		r := Rewrite{Position: e.Position, Field: FieldNames[field], Sealed: sealed[field]}
		node := saltNode(index-s.First, field)
		s.salts.destroy(node)
		if value != nil {
			salt := s.takeSpareSalt(index-s.First, field, e)
			s.salts.set(node, salt)
			r.Now = Commit(salt, value)
		}
		if !r.Allowed() {
			return fmt.Errorf("an erasure can only remove the payload of event %d", e.Position)
		}
		s.indexRewrite(r)
		s.Rewrites = append(s.Rewrites, r)
	}
	return nil
}

// takeSpareSalt returns the salt for a field's new value. The log and its archives erase a message independently, but pick
// the same spare salt of its leaf, so the log's record of the rewrite is valid for all of them. A spare salt is used
// only once.
func (s *Segment) takeSpareSalt(offset int64, field int, e *wire.Event) Salt {
	if e.Kind == kindPublished && field >= RoutingKey && field <= Data { // only these fields can still have a value after an erasure, and so need a salt
		spare := saltNode(offset, FieldCount+field-RoutingKey)
		if salt, unused := s.salts.seed(spare); unused {
			s.salts.destroy(spare)
			return salt
		}
	}
	return randomSalt()
}

// SaveSalts encodes the in-memory salts into s.Salts for storage. Call it after Redact, which changes them.
func (s *Segment) SaveSalts() { s.Salts = s.salts.encode() }
