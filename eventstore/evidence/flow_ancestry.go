package evidence

import (
	"fmt"
	"slices"

	"leat/eventstore/domain"
)

// Relatives returns the value that Verify will report as VerifiedFlow.Relatives. It needs no key, so a proof's creator
// can see how much it discloses before handing it over.
func (p *FlowProof) Relatives() (int, error) {
	parts := make([]flowFamily, len(p.Proofs))
	for i, proof := range p.Proofs {
		var err error
		if parts[i], err = proof.unverifiedFlowFamily(); err != nil {
			return 0, fmt.Errorf("the proof of message %d: %w", proof.MessageID, err)
		}
	}
	relatives, _ := checkDirectLineage(parts)
	return relatives, nil
}

// checkDirectLineage finds the ancestors and descendants of the proof's main message. It counts the published messages in
// families outside that line, and lists the ancestors that the proof lacks.
func checkDirectLineage(parts []flowFamily) (relatives int, missing []domain.MessageID) {
	if len(parts) == 0 {
		return 0, nil
	}
	up := messageGraph{}
	down := messageGraph{}
	shown := map[domain.MessageID]bool{}
	for _, p := range parts {
		p.collectMessageIDs(shown)
		for _, m := range p.messages {
			for _, from := range append([]domain.MessageID{m.CopyOf, m.Corrects, p.parents[m.MessageID]}, m.CausedBy...) {
				if from != 0 {
					up[m.MessageID] = append(up[m.MessageID], from)
					down[from] = append(down[from], m.MessageID)
				}
			}
		}
	}
	ancestors, descendants := up.reachable(parts[0].proof.MessageID), down.reachable(parts[0].proof.MessageID)
	others := map[domain.MessageID]bool{} // a set, because a message with very many copies may appear in several proofs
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

// messageGraph is an adjacency list of messages.
type messageGraph map[domain.MessageID][]domain.MessageID

// reachable returns a message and all messages reachable from it.
func (e messageGraph) reachable(id domain.MessageID) map[domain.MessageID]bool {
	reached := map[domain.MessageID]bool{}
	for next := []domain.MessageID{id}; len(next) > 0; next = next[1:] {
		if !reached[next[0]] {
			reached[next[0]] = true
			next = append(next, e[next[0]]...)
		}
	}
	return reached
}
