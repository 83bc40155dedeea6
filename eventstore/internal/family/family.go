// Package family determines from events alone which messages are related to a given message: its origin, and all copies
// and corrections, transitively. The broker uses it to build a proof, and an auditor to verify one.
package family

import (
	"encoding/json"
	"slices"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Family is the set of messages related to one message as its origin, copies or corrections.
type Family struct {
	members          map[domain.MessageID]bool
	membersByChannel map[string][]domain.MessageID // the family's message IDs, by the channel in which events mention them
}

// Of returns the family of a message.
func Of(id domain.MessageID, events []*wire.Event) *Family {
	relatives := map[domain.MessageID][]domain.MessageID{}
	for _, e := range events {
		eachRelatedPair(e, func(a, b domain.MessageID) {
			if a > 0 && b > 0 {
				relatives[a], relatives[b] = append(relatives[a], b), append(relatives[b], a)
			}
		})
	}
	f := &Family{members: map[domain.MessageID]bool{}, membersByChannel: map[string][]domain.MessageID{}}
	for next := []domain.MessageID{id}; len(next) > 0; next = next[1:] {
		if !f.members[next[0]] {
			f.members[next[0]] = true
			next = append(next, relatives[next[0]]...)
		}
	}
	placed := map[domain.MessageID]bool{}
	for _, e := range events {
		for _, id := range referencedIDs(e) {
			if f.members[id] && !placed[id] {
				placed[id] = true
				f.membersByChannel[e.Channel] = append(f.membersByChannel[e.Channel], id)
			}
		}
	}
	return f
}

// Has reports whether a message is in the family.
func (f *Family) Has(id domain.MessageID) bool { return f.members[id] }

// eachRelatedPair visits the pairs of messages that an event relates.
func eachRelatedPair(e *wire.Event, tie func(a, b domain.MessageID)) {
	var data struct {
		Corrects        domain.MessageID `json:"corrects"`
		CorrectedOrigin domain.MessageID `json:"correctedOrigin"`
		Correction      domain.MessageID `json:"correction"`
	}
	switch {
	case e.Kind == "message.copied":
		for i := range min(len(e.Messages), len(e.Origins)) {
			tie(e.Messages[i], e.Origins[i])
		}
	case e.Kind == "message.published" && json.Unmarshal(e.Data, &data) == nil:
		tie(domain.MessageID(e.Position), data.Corrects)
		tie(domain.MessageID(e.Position), data.CorrectedOrigin)
	case e.Kind == "message.redriven" && len(e.Messages) == 1 && json.Unmarshal(e.Data, &data) == nil:
		tie(e.Messages[0], data.Correction)
	}
}

func referencedIDs(e *wire.Event) []domain.MessageID {
	if e.Kind == "message.published" {
		return []domain.MessageID{domain.MessageID(e.Position)}
	}
	return e.Messages
}

// Concerns reports whether an event refers to a message in the family, or declares or alters such a message's channel.
func (f *Family) Concerns(e *wire.Event) bool {
	here := f.membersByChannel[e.Channel]
	if e.Kind == "channel.declared" || e.Kind == "channel.altered" {
		return len(here) > 0
	}
	return slices.ContainsFunc(referencedIDs(e), func(id domain.MessageID) bool { return f.members[id] }) ||
		slices.ContainsFunc(e.Ranges, func(r [2]domain.MessageID) bool { // an ID range covers only messages of the event's own channel
			return slices.ContainsFunc(here, func(id domain.MessageID) bool { return r[0] <= id && id <= r[1] })
		})
}

// HasOtherKeys reports whether the data of a batch of copies lists routing keys of messages outside of the family.
func (f *Family) HasOtherKeys(e *wire.Event) bool {
	var data struct {
		Keys []string `json:"keys"`
	}
	if e.Kind != "message.copied" || json.Unmarshal(e.Data, &data) != nil {
		return false
	}
	for i, key := range data.Keys {
		if key != "" && (i >= len(e.Messages) || !f.members[e.Messages[i]]) {
			return true
		}
	}
	return false
}
