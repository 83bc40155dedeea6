package evidence

import (
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/internal/family"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// FlowProofFormat is the Format of a FlowProof.
const FlowProofFormat = "leat-flow-proof-1"

// FlowProof proves a flow: messages that have caused one another. It holds a Proof for each family (a message with its
// copies and corrections). The causal links are not listed: the verifier derives them from the proven events.
type FlowProof struct {
	Format    string   `json:"format"`
	Truncated bool     `json:"truncated,omitempty"`
	Proofs    []*Proof `json:"proofs"` // the requested message's proof first, then the others by ascending ID
	// If the proofs have different checkpoints, these consistency proofs link each to the latest.
	Extensions []Extension `json:"extensions,omitempty"`
}

// VerifiedFlow is what a FlowProof shows.
type VerifiedFlow struct {
	MessageID  domain.MessageID  `json:"messageId"`
	Checkpoint Checkpoint        `json:"checkpoint"`          // the latest checkpoint, which covers all events
	Truncated  bool              `json:"truncated,omitempty"` // as stated by the proof; not verifiable
	Messages   []VerifiedMessage `json:"messages"`            // by ascending id
	Proofs     []Verified        `json:"proofs"`
	// The number of published messages that are neither ancestors nor descendants of the message.
	Relatives int `json:"relatives"`
	// Ancestors of the message that the proof's events name, but that the proof omits. Unlike Truncated, this is
	// verified.
	MissingCauses []domain.MessageID `json:"missingCauses,omitempty"`
	// The number of message.erased events after the older checkpoint; nil if none was given.
	ErasuresSince *int `json:"erasuresSinceCheckpoint,omitempty"`
}

// VerifiedMessage is what the event that published or copied a message says about it. The messages that it names need
// not be in the proof.
type VerifiedMessage struct {
	MessageID domain.MessageID   `json:"messageId"`
	Channel   string             `json:"channel"`
	At        time.Time          `json:"at"`
	CopyOf    domain.MessageID   `json:"copyOf,omitempty"` // for a copy, its origin
	Corrects  domain.MessageID   `json:"corrects,omitempty"`
	CausedBy  []domain.MessageID `json:"causedBy,omitempty"`
	// Rewritten means that an erasure has edited the event field that holds Corrects and CausedBy. Their values are
	// then proven only as of the erasure, not as of the publish.
	Rewritten bool `json:"rewritten,omitempty"`
	// The proof withholds the field that holds Corrects and CausedBy, so the message may have unlisted causes.
	Withheld bool `json:"withheld,omitempty"`
}

// IsFlowProof reports whether a text claims to be a FlowProof.
func IsFlowProof(text []byte) bool {
	var head struct {
		Format string `json:"format"`
	}
	return json.Unmarshal(text, &head) == nil && head.Format == FlowProofFormat
}

// ParseFlowProof decodes a FlowProof from JSON, and rejects unknown fields.
func ParseFlowProof(text []byte) (*FlowProof, error) {
	var p FlowProof
	if err := json.Unmarshal(text, &p, json.RejectUnknownMembers(true)); err != nil {
		return nil, fmt.Errorf("this is not a proof of leat trace --flow --proof: %w", err)
	}
	return &p, nil
}

// ProveFlow builds the proof of a message's flow. others lists the flow's messages. prove returns one message's proof,
// with a consistency proof from the given tree size, or nil if there is none. Families that no proven edge connects to
// the message are omitted.
func ProveFlow(own *Proof, others []domain.MessageID, prove func(id domain.MessageID, since int64) (*Proof, error)) (*FlowProof, error) {
	flow := &FlowProof{Format: FlowProofFormat}
	var parts []flowFamily
	shown := map[domain.MessageID]bool{}
	for i, id := range slices.Concat([]domain.MessageID{own.MessageID}, slices.Compact(slices.Sorted(slices.Values(others)))) {
		if shown[id] {
			continue
		}
		proof := own
		err := error(nil)
		if i > 0 {
			proof, err = prove(id, own.Since)
		}
		if err != nil {
			return nil, err
		}
		if proof == nil {
			flow.Truncated = true
			continue
		}
		p, err := proof.unverifiedFlowFamily()
		if err != nil {
			return nil, fmt.Errorf("the proof of message %d: %w", id, err)
		}
		parts = append(parts, p)
		p.collectMessageIDs(shown)
	}
	for i, connected := range connectedFamilies(parts) {
		if connected {
			flow.Proofs = append(flow.Proofs, parts[i].proof)
		}
		flow.Truncated = flow.Truncated || !connected || parts[i].proof.Truncated
	}
	return flow, flow.addConsistencyProofs(prove)
}

// Verify checks each proof as Proof.Verify does. It also checks that all come from one log, and that their events
// causally link each proof's messages to those of the first proof.
func (p *FlowProof) Verify(keys *Trusted, older *Checkpoint) (VerifiedFlow, error) {
	if p.Format != FlowProofFormat {
		return VerifiedFlow{}, fmt.Errorf("the proof has the format %q, not %q", p.Format, FlowProofFormat)
	}
	if len(p.Proofs) == 0 || slices.Contains(p.Proofs, nil) {
		return VerifiedFlow{}, errors.New("the proof of a message is missing")
	}
	flow := VerifiedFlow{MessageID: p.Proofs[0].MessageID, Truncated: p.Truncated}
	parts := make([]flowFamily, len(p.Proofs))
	shown := map[domain.MessageID]bool{}
	for i, proof := range p.Proofs {
		v, err := proof.Verify(keys, older)
		switch {
		case err != nil:
			return VerifiedFlow{}, fmt.Errorf("message %d: %w", proof.MessageID, err)
		case shown[proof.MessageID] || i > 1 && proof.MessageID < p.Proofs[i-1].MessageID:
			return VerifiedFlow{}, fmt.Errorf("the proof of message %d is repeated or out of order", proof.MessageID)
		}
		parts[i] = newFlowFamily(proof, v.Events)
		for _, m := range parts[i].messages {
			if !shown[m.MessageID] {
				flow.Messages = append(flow.Messages, m)
			}
		}
		parts[i].collectMessageIDs(shown)
		flow.Proofs = append(flow.Proofs, v)
		flow.Truncated = flow.Truncated || v.Truncated
	}
	var err error
	if flow.Checkpoint, err = p.verifyLatestCheckpoint(keys, flow.Proofs); err != nil {
		return VerifiedFlow{}, err
	}
	if i := slices.Index(connectedFamilies(parts), false); i >= 0 {
		return VerifiedFlow{}, fmt.Errorf("no event connects message %d with the flow of message %d", p.Proofs[i].MessageID, flow.MessageID)
	}
	slices.SortFunc(flow.Messages, func(a, b VerifiedMessage) int { return cmp.Compare(a.MessageID, b.MessageID) })
	flow.Relatives, flow.MissingCauses = checkDirectLineage(parts)
	if older != nil {
		flow.ErasuresSince = new(p.erasuresSince(older.Size))
	}
	return flow, nil
}

// erasuresSince counts the erasures logged after the Merkle tree had the given size. One that appears in several proofs
// counts once.
func (p *FlowProof) erasuresSince(size int64) int {
	erasures := map[int64]bool{}
	for _, proof := range p.Proofs {
		for i := range proof.Events {
			if e := &proof.Events[i]; e.Index >= size && e.Event.Kind == "message.erased" {
				erasures[e.Index] = true
			}
		}
	}
	return len(erasures)
}

// flowFamily is one family in a flow: a published message with its copies and corrections.
type flowFamily struct {
	proof    *Proof
	messages []VerifiedMessage
	parents  map[domain.MessageID]domain.MessageID // parent of each copy that was not made directly from its origin
}

// unverifiedFlowFamily extracts a proof's messages and their links without checking the signature, because the proof's creator
// has no verification key.
func (p *Proof) unverifiedFlowFamily() (flowFamily, error) {
	checkpoint, err := ParseCheckpoint(p.Checkpoint)
	if err != nil {
		return flowFamily{}, err
	}
	events, err := p.VerifyEvents(checkpoint)
	return newFlowFamily(p, events), err
}

// newFlowFamily builds a family (a message with its copies and corrections) from a proof's verified events.
func newFlowFamily(proof *Proof, events []VerifiedEvent) flowFamily {
	all := make([]*wire.Event, len(events))
	for i := range events {
		all[i] = &events[i].Event
	}
	p := flowFamily{proof: proof, parents: map[domain.MessageID]domain.MessageID{}}
	relatives := family.Of(proof.MessageID, all)
	for i := range events {
		switch e := &events[i]; e.Kind {
		case "message.published":
			p.messages = append(p.messages, messageFromPublishEvent(e))
		case "message.copied":
			var data struct {
				Parents []domain.MessageID `json:"parents"`
			}
			_ = json.Unmarshal(e.Data, &data) // the data may be absent or withheld
			for n := range min(len(e.Messages), len(e.Origins)) {
				p.messages = append(p.messages, VerifiedMessage{MessageID: e.Messages[n], Channel: e.Channel, At: e.At, CopyOf: e.Origins[n]})
				if n < len(data.Parents) && relatives.Has(e.Messages[n]) {
					p.parents[e.Messages[n]] = data.Parents[n]
				}
			}
		}
	}
	p.messages = slices.DeleteFunc(p.messages, func(m VerifiedMessage) bool { return !relatives.Has(m.MessageID) })
	return p
}

func messageFromPublishEvent(e *VerifiedEvent) VerifiedMessage {
	field := tree.FieldNames[tree.Data]
	m := VerifiedMessage{MessageID: domain.MessageID(e.Position), Channel: e.Channel, At: e.At, Withheld: slices.Contains(e.Withheld, field)}
	var data struct {
		Corrects domain.MessageID   `json:"corrects"`
		CausedBy []domain.MessageID `json:"causedBy"`
	}
	if json.Unmarshal(e.Data, &data) == nil {
		m.Corrects = data.Corrects
		m.CausedBy = data.CausedBy
	}
	m.Rewritten = slices.Contains(e.Erased, field)
	return m
}

func (p flowFamily) collectMessageIDs(shown map[domain.MessageID]bool) {
	shown[p.proof.MessageID] = true
	for _, m := range p.messages {
		shown[m.MessageID] = true
	}
}

// referencedIDs returns the IDs of the messages in this part of the flow, and of the messages that they refer to.
func (p flowFamily) referencedIDs() []domain.MessageID {
	ids := []domain.MessageID{p.proof.MessageID}
	for _, m := range p.messages {
		ids = append(append(ids, m.MessageID, m.CopyOf, m.Corrects), m.CausedBy...)
	}
	return slices.DeleteFunc(ids, func(id domain.MessageID) bool { return id == 0 })
}

// connectedFamilies reports for each part (a message with its copies and corrections) whether it is reachable from the
// first part, following causal links in either direction.
func connectedFamilies(parts []flowFamily) []bool {
	naming := map[domain.MessageID][]int{}
	for i, p := range parts {
		for _, id := range p.referencedIDs() {
			naming[id] = append(naming[id], i)
		}
	}
	connected := make([]bool, len(parts))
	for next := []int{0}; len(next) > 0; next = next[1:] {
		if connected[next[0]] {
			continue
		}
		connected[next[0]] = true
		for _, id := range parts[next[0]].referencedIDs() {
			next = append(next, naming[id]...)
			delete(naming, id)
		}
	}
	return connected
}
