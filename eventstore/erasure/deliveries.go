package erasure

import (
	"leat/eventstore"
	"leat/eventstore/wire"
)

// In a queue with keyConcurrency, message.delivered records the last routing key that a claim has served, so that the
// next claim continues after it. A claim for several consumers writes that key into the event of each, so an event can
// have the key of a message that it does not name. All events of a claim therefore lose their key together.

// claim identifies the events of one claim, which share their channel and time.
type claim struct {
	channel string
	micros  int64
}

func claimOf(e *wire.Event) claim { return claim{e.Channel, e.At.UnixMicro()} }

// recentClaims is the minimum number of claims that a Subject remembers, in case a later event of the same claim names
// an erased message.
const recentClaims = 10_000

type claims struct {
	erased        map[claim]bool     // claims that delivered an erased message
	recent, older map[claim][]*event // the events of other claims, in two generations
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
