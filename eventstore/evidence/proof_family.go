package evidence

import (
	"encoding/json/v2"
	"fmt"
	"slices"

	"leat/eventstore/domain"
	"leat/eventstore/internal/family"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// An inclusion proof shows only that an event is in the log. This file checks what the events say about each other.

const kindResealed = "log.resealed"

func rewritesOf(data []byte) ([]tree.Rewrite, error) {
	var record tree.Resealed
	err := json.Unmarshal(data, &record)
	return record.Rewrites, err
}

// recordedRewrites reads the proof's log.resealed events, which record the fields that erasures changed, and returns those
// changes as a segment. These events are verified like all others in the proof.
func (p *Proof) recordedRewrites() (*tree.Segment, error) {
	var all tree.Stored
	for i := range p.Events {
		if data := p.Events[i].Fields[tree.FieldNames[tree.Data]].Text; p.Events[i].Event.Kind == kindResealed && data != nil {
			rewrites, err := rewritesOf([]byte(*data))
			if err != nil {
				return nil, fmt.Errorf("event %d: %w", p.Events[i].Event.Position, err)
			}
			all.Rewrites = append(all.Rewrites, rewrites...)
		}
	}
	return tree.Open(all)
}

// checkFamily verifies that each event concerns the message's family (its origin, copies and corrections), or records
// the rewrite of such an event.
func checkFamily(id domain.MessageID, events []VerifiedEvent) error {
	all := make([]*wire.Event, len(events))
	rewritten := map[domain.Position]bool{}
	for i := range events {
		all[i] = &events[i].Event
		rewritten[events[i].Position] = len(events[i].erasureClaims) > 0
	}
	relatives := family.Of(id, all)
	for _, e := range all {
		belongs := relatives.Concerns(e)
		if e.Kind == kindResealed {
			rewrites, _ := rewritesOf(e.Data) // if the data cannot be parsed, the event is rejected as unrelated to the message
			belongs = slices.ContainsFunc(rewrites, func(r tree.Rewrite) bool { return rewritten[r.Position] })
		}
		if !belongs {
			return fmt.Errorf("event %d concerns neither message %d nor its family", e.Position, id)
		}
	}
	return nil
}

// checkErasures finds the erasure behind each rewritten field. Proofs from release 1.2.0 omit the erasures of other
// messages that changed a shared event. Such a field is treated as withheld, and its value is removed from the result.
func checkErasures(events []VerifiedEvent) error {
	var erasures tree.Erasures
	for i := range events {
		erasures.Note(&events[i].Event)
	}
	for i := range events {
		e := &events[i]
		for _, c := range e.erasureClaims {
			switch {
			case erasures.Account(&c) > 0:
				e.Erased = append(e.Erased, c.Field)
			case c.Marker > 0:
				return c.Unaccounted()
			default:
				e.Withheld = append(e.Withheld, c.Field)
				if c.Partial {
					e.Data = nil
				}
			}
		}
		e.erasureClaims = nil
	}
	return nil
}
