package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// maxFlowProofMessages is the maximum number of messages in the proof of a flow (messages connected by causes and
// copies). Each original message with its copies costs one request.
const maxFlowProofMessages = 1000

// writeFlowProof prints or saves the proof of a message's flow: the messages connected to it by causes and copies.
func (c *call) writeFlowProof(id domain.MessageID, scope, checkpoint string) error {
	t, err := c.readProofAnchors(checkpoint)
	if err != nil {
		return err
	}
	flow, err := c.readFlow(id, client.FlowFilter{Scope: scope, Limit: maxFlowProofMessages})
	if err != nil {
		return err
	}
	own, err := c.broker.Proof(c.ctx(), id, t.olderTreeSize())
	if err != nil {
		return err
	}
	var others []domain.MessageID
	for _, m := range flow.Messages {
		others = append(others, m.MessageID)
	}
	proof, err := evidence.ProveFlow(&own, others, func(id domain.MessageID, since int64) (*evidence.Proof, error) {
		proof, err := c.broker.Proof(c.ctx(), id, since)
		if p, ok := errors.AsType[*api.Problem](err); ok && (p.Code == domain.NotFound || p.Code == domain.EventsGone) {
			return nil, nil // skip the message: it is not signed yet, or retention has just dropped it
		}
		return &proof, err
	})
	if err != nil {
		return err
	}
	if proof.Truncated = proof.Truncated || flow.Truncated || flow.NextCursor != ""; proof.Truncated {
		c.cmd.PrintErrln("leat: the proof lacks a part of the flow: it is very large, no checkpoint covers that part, " +
			"or the causes that lead to it are withheld, dropped or in channels that you may not read")
	}
	relatives, err := proof.Relatives()
	if err != nil {
		return err
	}
	if relatives > 0 {
		c.cmd.PrintErrf("leat: the proof discloses %s; --scope direct leaves those out\n", nonCausalMessagesText(relatives, id))
	}
	withheld := 0
	for _, part := range proof.Proofs {
		withheld += countWithheld(*part)
	}
	return c.saveProof(proof, withheld)
}

// nonCausalMessagesText returns the phrase for n related messages that are neither causes nor effects of the given message.
func nonCausalMessagesText(n int, of domain.MessageID) string {
	return fmt.Sprintf("%s that neither led to message %d nor followed from it", pluralize(n, "other message"), of)
}

// maxShownCauses is the maximum number of missing causes that the verifier lists in a table.
const maxShownCauses = 10

func verifyFlowProof(p printer, text []byte, t trustAnchors) error {
	proof, err := evidence.ParseFlowProof(text)
	if err != nil {
		return proofParseError(text, err)
	}
	v, err := proof.Verify(t.publicKeys, t.olderCheckpoint)
	if err != nil {
		return verificationFailure(fmt.Errorf("the proof is not valid: %w", err))
	}
	return p.show(v, func(table *table) {
		table.row(fmt.Sprintf("the proof of the flow of message %d is valid", v.MessageID))
		if v.Truncated {
			table.row("it is truncated: it lacks a part of the flow")
		}
		if n := len(v.MissingCauses); n > maxShownCauses {
			table.row(fmt.Sprintf("it lacks messages that led to this one: %s and %d more", idList(v.MissingCauses[:maxShownCauses]), n-maxShownCauses))
		} else if n > 0 {
			table.row("it lacks messages that led to this one: " + idList(v.MissingCauses))
		}
		if v.Relatives > 0 {
			table.row("it discloses " + nonCausalMessagesText(v.Relatives, v.MessageID))
		}
		t.addCheckpointRows(table, &v.Checkpoint, v.ErasuresSince)
		table.row("it cannot show that the flow has no further messages")
		table.row("")
		verifiedTreeRows(table, v.Messages)
		table.row("")
		verifiedEventRows(table, mergeProofEvents(v.Proofs))
	})
}

func verifiedTreeRows(t *table, messages []evidence.VerifiedMessage) {
	nodes := make([]flowNode, len(messages))
	for i, m := range messages {
		nodes[i] = flowNode{m.MessageID, cmp.Or(m.CopyOf, m.Corrects), m.CausedBy}
	}
	t.row("MESSAGE", "CHANNEL", "TIME", "SOURCE")
	for _, line := range drawTree(nodes) {
		m := messages[line.index]
		how := "copy of"
		if m.CopyOf == 0 {
			how = "correction of"
		}
		source := parentAndCausesText(how, nodes[line.index].parent, m.CausedBy)
		switch {
		case m.Withheld:
			source = "withheld"
		case m.Rewritten:
			source += " (as an erasure has left it)"
		}
		t.row(line.text, textOrDash(m.Channel), m.At, source)
	}
}

// mergeProofEvents merges the events of several proofs in order. For an event in more than one, it keeps the least redacted
// version.
func mergeProofEvents(proofs []evidence.Verified) (events []evidence.VerifiedEvent) {
	for _, v := range proofs {
		events = append(events, v.Events...)
	}
	slices.SortStableFunc(events, func(a, b evidence.VerifiedEvent) int {
		return cmp.Or(cmp.Compare(a.Position, b.Position), cmp.Compare(len(a.Withheld), len(b.Withheld)))
	})
	return slices.CompactFunc(events, func(a, b evidence.VerifiedEvent) bool { return a.Position == b.Position })
}
