package evidence

import (
	"fmt"
	"slices"

	"leat/eventstore/domain"
)

// Relatives returns what Verify will report under that name. It needs no key, so whoever has made a proof can see how much it
// discloses before they hand it over.
func (p *FlowProof) Relatives() (int, error) {
	parts := make([]part, len(p.Proofs))
	for i, proof := range p.Proofs {
		var err error
		if parts[i], err = proof.unsignedPart(); err != nil {
			return 0, fmt.Errorf("the proof of message %d: %w", proof.MessageID, err)
		}
	}
	relatives, _ := directLine(parts)
	return relatives, nil
}

// directLine follows the edges from the message of the first part to its ancestors and its descendants. It counts the published
// messages of the families that have none of these, and lists the ancestors that no part has.
func directLine(parts []part) (relatives int, missing []domain.MessageID) {
	if len(parts) == 0 {
		return 0, nil
	}
	up, down, shown := edges{}, edges{}, map[domain.MessageID]bool{}
	for _, p := range parts {
		p.mark(shown)
		for _, m := range p.messages {
			for _, from := range append([]domain.MessageID{m.CopyOf, m.Corrects, p.parents[m.MessageID]}, m.CausedBy...) {
				if from != 0 {
					up[m.MessageID], down[from] = append(up[m.MessageID], from), append(down[from], m.MessageID)
				}
			}
		}
	}
	ancestors, descendants := up.reach(parts[0].proof.MessageID), down.reach(parts[0].proof.MessageID)
	others := map[domain.MessageID]bool{} // parts of a very large family overlap
	for _, p := range parts {
		if slices.ContainsFunc(p.messages, func(m VerifiedMessage) bool { return ancestors[m.MessageID] || descendants[m.MessageID] }) {
			continue
		}
		for _, m := range p.messages {
			if m.CopyOf == 0 {
				others[m.MessageID] = true
			}
		}
	}
	for id := range ancestors {
		if !shown[id] {
			missing = append(missing, id)
		}
	}
	slices.Sort(missing)
	return len(others), missing
}

// edges lead from messages to others.
type edges map[domain.MessageID][]domain.MessageID

// reach returns a message, and those that edges lead to from it.
func (e edges) reach(id domain.MessageID) map[domain.MessageID]bool {
	reached := map[domain.MessageID]bool{}
	for next := []domain.MessageID{id}; len(next) > 0; next = next[1:] {
		if !reached[next[0]] {
			reached[next[0]], next = true, append(next, e[next[0]]...)
		}
	}
	return reached
}
