package invariants

import (
	"slices"
	"time"
)

// key is a routing key of a queue, with its circuit.
type key struct {
	name     string
	queue    *queue
	events   []*Event
	messages []*message // those that are not gone

	failures     int  // dead letters in a row
	open         bool // or half-open
	openedByHand bool
	noCoolDown   bool // the policy had none when it was to begin

	recovery recovery // by the close that has yet to be reported
}

func (c *Checker) key(q *queue, name string) *key {
	if q.keys[name] == nil {
		q.keys[name] = &key{name: name, queue: q}
		c.keys = append(c.keys, q.keys[name])
	}
	return q.keys[name]
}

func (k *key) deadLetters() []*message {
	return slices.DeleteFunc(slices.Clone(k.messages), func(m *message) bool { return m.state != dead })
}

// leased counts the messages that a consumer may still be working on.
func (k *key) leased(at time.Time) (n int) {
	for _, m := range k.messages {
		if m.state == inFlight && m.last.Due.After(at) {
			n++
		}
	}
	return n
}

func (k *key) acked() {
	if k.open || k.queue.Mode != "fifo" {
		return
	}
	k.failures = 0
	for _, m := range k.messages {
		m.skipped = m.skipped || m.passable
	}
}

func (c *Checker) checkOrder(m *message, e *Event) {
	for _, other := range m.key.messages {
		switch {
		case other.place >= m.place, slices.Contains(e.IDs, other.id):
		case c.erased[m.origin], c.erased[other.origin]: // the log no longer has its key
		case other.state != dead && !other.lateArrival():
			c.require(false, 3, "overtaken while it was waiting or in flight", other)
		default:
			c.require(other.skipped || other.passable || slices.Contains(m.mayPass, other.place), 3, "overtaken while it was dead", other)
		}
	}
}

func (c *Checker) circuitChanged(k *key, e *Event) {
	k.events = append(k.events, e)
	circuit := &message{key: k}
	// The actor does not tell, since it can be the consumer whose settlement has changed the circuit.
	byHand := e.Data.By == "hand" || e.Data.By == "erasure"
	if e.Kind == "circuit.opened" {
		c.require(byHand || k.open || k.queue.circuitsOn(), 4, "a circuit opened while circuits were off", circuit)
		k.open, k.openedByHand, k.noCoolDown = true, k.openedByHand || byHand, k.queue.neverProbes()
		c.opened(k, e)
	} else {
		c.require(byHand || !k.openedByHand, 4, e.Kind+" by itself, after it was opened by hand", circuit)
	}
	if e.Kind == "circuit.closed" {
		k.open, k.openedByHand, k.failures = false, false, 0
	}
	if !byHand {
		return
	}
	for _, m := range k.messages {
		if m.state != dead || m.held() {
			m.forwardedTo = nil
		}
		m.skipped = m.skipped || m.state == dead && !k.open
	}
}

func (c *Checker) opened(k *key, e *Event) {
	for _, m := range k.deadLetters() {
		if e.Data.Reason == "expired" && slices.Contains(e.IDs, m.id) {
			c.require(!m.skipped, 11, "an expiry that was to be skipped has blocked its key", m)
		}
		if e.Data.Reason == "probe_gone" && !m.held() && !m.final() && m.expiredAt(e.At) && !k.queue.expiryBlocks() {
			m.passable = true
		}
	}
}

// Restored tells the checker that the database has been restored from an archive, which forgets the failures of keys
// below their threshold. Call Read first.
func (c *Checker) Restored() {
	for _, k := range c.keys {
		k.acked()
	}
}

// ByHand tells the checker that an operator has opened an open circuit (kind circuit.opened), or closed a closed one
// (circuit.closed). That is a decision too, although it appends no event. Call Read first.
func (c *Checker) ByHand(kind, queue, key string, at time.Time) {
	for _, q := range c.queues {
		if q.Name == queue {
			c.circuitChanged(c.key(q, key), &Event{Position: c.position, At: at, Kind: kind, Actor: "(not logged)", Data: Data{By: "hand"}})
		}
	}
}

// Drained checks rule 11. Call it when a consumer has acked all that it could get, and all delays and cool-downs have passed.
func (c *Checker) Drained() {
	for _, k := range c.keys {
		var first *message
		for _, m := range k.messages {
			c.require(m.state == dead, 11, "never delivered", m)
			// The key has gone on without a passable dead letter, unless that is what it waits for.
			if !m.skipped && (!m.passable || m.final()) && (first == nil || m.place < first.place) {
				first = m
			}
		}
		if first == nil || k.open && (k.openedByHand || k.noCoolDown || first.final()) {
			continue
		}
		for _, m := range k.deadLetters() {
			c.require(m.skipped || !m.held(), 11, "held although nothing blocks its key", m)
			c.require(m.skipped || m.held() || !k.open, 11, "never probed", m)
		}
	}
}
