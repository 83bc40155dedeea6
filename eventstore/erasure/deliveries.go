package erasure

import (
	"leat/eventstore"
	"leat/eventstore/wire"
)

// In a queue with keyConcurrency, message.delivered records the last routing key served by a claim, so that the next
// claim continues after it. A claim for several consumers writes that key into each consumer's event, so an event can
// hold the key of a message that it does not list. An erasure therefore removes the key from all events of a claim.

// dequeueID identifies the message.delivered events written by one dequeue operation. They share their channel and time.
type dequeueID struct {
	channel string
	micros  int64
}

func dequeueIDOf(e *wire.Event) dequeueID { return dequeueID{e.Channel, e.At.UnixMicro()} }

// maxRecentDequeues is the minimum number of claims that a Subject remembers, in case a later event of the same claim
// delivers an erased message.
const maxRecentDequeues = 10_000

type dequeueTracker struct {
	deliveredErased map[dequeueID]bool             // dequeue operations that delivered an erased message
	recent, older   map[dequeueID][]*editCandidate // two-generation cache of delivery events not yet tied to an erased message
}

func isKeyedDelivery(e *wire.Event) bool {
	return e.Kind == string(eventstore.MessageDelivered) && e.RoutingKey != nil && *e.RoutingKey != ""
}

// erasesDeliveryKey reports whether the erasure removes the routing key of a delivery.
func (s *Subject) erasesDeliveryKey(e *wire.Event) bool {
	return isKeyedDelivery(e) && (s.dequeues.deliveredErased[dequeueIDOf(e)] || s.isReferencedBy(e) || s.selection.SelectsKey(Key{e.Channel, *e.RoutingKey}))
}

func (s *Subject) trackDelivery(e *wire.Event, sealed bool) {
	if !isKeyedDelivery(e) {
		return
	}
	c := &s.dequeues
	id := dequeueIDOf(e)
	c.recent[id] = append(c.recent[id], &editCandidate{position: e.Position, kind: eventstore.MessageDelivered, channel: e.Channel, uneditable: sealed})
	if s.erasesDeliveryKey(e) {
		for _, kept := range append(c.older[id], c.recent[id]...) {
			s.editCandidates[kept.position] = kept
		}
		c.deliveredErased[id] = true
		delete(c.older, id)
		delete(c.recent, id)
	}
	if len(c.recent) >= maxRecentDequeues {
		c.older, c.recent = c.recent, map[dequeueID][]*editCandidate{}
	}
}
