package eventstore

import (
	"cmp"
	"slices"
	"unicode/utf8"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/family"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// This file decides which events a proof has, and which of their fields it shows.

// provableEvent is an event that is covered by the Merkle tree.
type provableEvent struct {
	rowEvent
	segment            *tree.Segment
	leafIndex          int64
	currentCommitments tree.Commitments
	rewriteClaims      []tree.Claim
	withheld           [tree.FieldCount]bool
	archived           bool
}

// readProvableEvents returns the events at the given positions, skipping any that the Merkle tree does not cover.
func (p *prover) readProvableEvents(positions []domain.Position) (events []*provableEvent, err error) {
	if len(positions) == 0 {
		return nil, nil
	}
	if last := slices.Max(positions); last > p.treeEnd {
		return nil, notCheckpointedError(last)
	}
	positions = slices.Compact(slices.Sorted(slices.Values(positions)))
	found, err := p.segmentsAt(positions)
	if err != nil {
		return nil, err
	}
	err = p.eachEvent(positions, func(at domain.Position) *tree.Segment { return found[at] }, func(e *provableEvent) {
		var member bool
		if e.leafIndex, member = e.segment.Index(e.Position); member {
			e.currentCommitments, _ = e.segment.Current(&e.Event)
			e.rewriteClaims = e.segment.Claims(&e.Event, &e.currentCommitments)
			events = append(events, e)
		}
	})
	for i := 0; err == nil && i < len(events) && events[i].Position < p.archiveEnd; i++ {
		err = p.findResealedEvents(events[i])
	}
	return events, err
}

// addHistory adds the events that a verifier can tie to the message. It withholds the routing keys of other messages, and
// what the erasures of other messages have rewritten: those erasures are no part of the proof.
func (p *prover) addHistory(req *ProofRequest, history []*provableEvent) error {
	var shown []*wire.Event
	for _, e := range history {
		if slices.Contains(req.WithoutData, e.Position) {
			e.withheld[tree.Data] = true
			e.Data = nil
		}
		shown = append(shown, &e.Event)
	}
	relatives := family.Of(req.MessageID, shown)
	history = slices.DeleteFunc(history, func(e *provableEvent) bool { return !relatives.Concerns(&e.Event) })
	var erasures tree.Erasures
	for _, e := range history {
		erasures.Note(&e.Event)
	}
	for _, e := range history {
		e.withheld[tree.Data] = e.withheld[tree.Data] || relatives.HasOtherKeys(&e.Event)
		for _, c := range e.rewriteClaims {
			if err := c.Check(); err != nil {
				return unprovableError(err)
			}
			// Check as a verifier would, who does not have all log.resealed events.
			c.Event = 0
			c.After = 0
			e.withheld[c.Index] = e.withheld[c.Index] || erasures.Account(&c) == 0
		}
		p.add(e)
	}
	return nil
}

func (p *prover) add(e *provableEvent) {
	sealed := e.currentCommitments
	for _, c := range e.rewriteClaims {
		sealed[c.Index] = c.Sealed
		if !e.withheld[c.Index] {
			p.resealedPositions = append(p.resealedPositions, c.Event)
		}
	}
	fields := map[string]evidence.ProofField{}
	for i, value := range tree.ValuesOf(&e.Event) {
		name := tree.FieldNames[i]
		salt := e.segment.Salt(e.leafIndex, i)
		switch {
		case e.withheld[i] && sealed[i] != domain.Digest{}:
			fields[name] = evidence.ProofField{Withheld: sealed[i][:]}
		case e.withheld[i] || value == nil:
		case utf8.Valid(value):
			fields[name] = evidence.ProofField{Text: new(string(value)), Salt: salt[:]}
		default:
			fields[name] = evidence.ProofField{Base64: value, Salt: salt[:]}
		}
	}
	bare := e.Event
	bare.Content = wire.Content{}
	bare.Data = nil
	bare.RoutingKey = nil
	if e.archived && bare.Kind == string(MessagePublished) { // strip the API defaults, which archived events have but database rows lack
		bare.Messages = nil
		if bare.Priority != nil && *bare.Priority == 0 {
			bare.Priority = nil
		}
	}
	p.events = append(p.events, evidence.ProofEvent{Event: bare, Fields: fields, Index: e.leafIndex})
	p.channelIDs = append(p.channelIDs, int32(e.channel))
}

// addSupportingEvents adds supporting events to the proof: the channels' declarations, unless retention has dropped them, and
// the events that record changes made by erasures.
func (p *prover) addSupportingEvents() error {
	positions, err := p.channelDeclarations()
	if err != nil {
		return err
	}
	events, err := p.readProvableEvents(append(positions, p.resealedPositions...))
	for _, e := range events {
		p.add(e)
	}
	slices.SortFunc(p.events, func(a, b evidence.ProofEvent) int { return cmp.Compare(a.Index, b.Index) })
	p.events = slices.CompactFunc(p.events, func(a, b evidence.ProofEvent) bool { return a.Index == b.Index })
	return err
}
