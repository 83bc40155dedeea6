package erasure

import (
	"leat/eventstore"
	"leat/eventstore/wire"
)

// In a queue with keyConcurrency, message.delivered records the last routing key served by a claim, so that the next
// claim continues after it. A claim for several consumers writes that key into each consumer's event, so an event can
// hold the key of a message that it does not list. An erasure therefore removes the key from all events of a claim.

// claim identifies the message.delivered events written by one dequeue operation. They share their channel and time.
type claim struct {
	channel string
	micros  int64
}

func claimOf(e *wire.Event) claim { return claim{e.Channel, e.At.UnixMicro()} }

// recentClaims is the minimum number of claims that a Subject remembers, in case a later event of the same claim
// delivers an erased message.
const recentClaims = 10_000

type claims struct {
	erased        map[claim]bool     // dequeue operations that delivered an erased message
	recent, older map[claim][]*event // two-generation cache of delivery events not yet tied to an erased message
}

func keyedDelivery(e *wire.Event) bool {
	return e.Kind == string(eventstore.MessageDelivered) && e.RoutingKey != nil && *e.RoutingKey != ""
}

// losesKey reports whether the erasure removes the routing key of a delivery.
func (s *Subject) losesKey(e *wire.Event) bool {
	return keyedDelivery(e) && (s.claims.erased[claimOf(e)] || s.isNamedBy(e) || s.selection.SelectsKey(Key{e.Channel, *e.RoutingKey}))
}

func (s *Subject) learnDelivery(e *wire.Event, sealed bool) {
	if !keyedDelivery(e) {
		return
	}
	c, id := &s.claims, claimOf(e)
	c.recent[id] = append(c.recent[id], &event{position: e.Position, kind: eventstore.MessageDelivered, channel: e.Channel, sealed: sealed})
	if s.losesKey(e) {
		for _, kept := range append(c.older[id], c.recent[id]...) {
			s.events[kept.position] = kept
		}
		c.erased[id] = true
		delete(c.older, id)
		delete(c.recent, id)
	}
	if len(c.recent) >= recentClaims {
		c.older, c.recent = c.recent, map[claim][]*event{}
	}
}
