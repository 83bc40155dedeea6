package invariants

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Checker follows a log, and collects the violations in it.
type Checker struct {
	Violations []Violation
	Seen       map[string]int // events by kind, and by kind and reason, so that a test can tell what it has exercised

	// Concurrent says that transactions overlap. The log then does not show how many messages a publish has seen, or which of them a
	// claim had locked, so the test has to check the limits of queues itself.
	Concurrent bool

	position   int64
	queues     map[int]*queue
	keys       []*key
	messages   map[int64]*message
	routings   map[int64]*Event  // message.routed events, by position
	erased     map[int64]bool    // origins
	closes     map[string]*Event // by transaction, the event with which an operator closes a circuit
	expiring   []*message        // failed dead letters that have expired in the current transaction, without a delivery
	unfinished []*message        // dead letters whose forward has yet to be checked
	late       []LatePublish
}

// LatePublish is a publish that committed after later events. Its fields are the last assigned position before the
// publish, after it, and at its commit.
type LatePublish struct{ Began, Written, Committed int64 }

// Violation is a breach of a rule.
type Violation struct {
	Rule              int
	Problem           string
	Position, Message int64
	key               *key
}

// String describes the violation, followed by the last events of its routing key and its queue's policy.
func (v Violation) String() string {
	events := slices.Concat(v.key.queue.policies, v.key.events)
	events = slices.DeleteFunc(events, func(e *Event) bool { return e.Position > v.Position })
	slices.SortStableFunc(events, func(a, b *Event) int { return cmp.Compare(a.Position, b.Position) })
	events = slices.Compact(events)
	lines := []string{fmt.Sprintf("invariant %d: %s (message %d, key %q of %s, position %d)",
		v.Rule, v.Problem, v.Message, v.key.name, v.key.queue.Name, v.Position)}
	for _, e := range events[max(0, len(events)-200):] {
		lines = append(lines, e.String())
	}
	return strings.Join(lines, "\n  ")
}

type queue struct {
	Policy
	policies       []*Event
	keys           map[string]*key
	waiting, bytes int

	// What the current transaction has done.
	mayEvict       bool
	evicted, added []*message
}

// New returns a checker for the queues that are declared after a position.
func New(after int64) *Checker {
	return &Checker{
		position: after, Seen: map[string]int{}, queues: map[int]*queue{}, messages: map[int64]*message{},
		routings: map[int64]*Event{}, erased: map[int64]bool{}, closes: map[string]*Event{},
	}
}

// Check checks the next events of the log, which have to be whole transactions.
func (c *Checker) Check(events []*Event) {
	for _, e := range events { // these two say how to read the events before them
		switch e.Kind {
		case "circuit.closed":
			if e.Data.By == "hand" {
				c.closes[e.Transaction] = e
			}
		case "message.erased":
			for _, id := range e.IDs {
				c.erased[id] = true
			}
		}
	}
	for i, e := range events {
		c.position = e.Position
		c.Seen[e.Kind]++
		if why := cmp.Or(e.Data.Reason, e.Data.By, e.Data.Cause); why != "" {
			c.Seen[e.Kind+" "+why]++
		}
		c.take(e)
		if i == len(events)-1 || events[i+1].Transaction != e.Transaction {
			c.checkLimits()
			c.checkExpiring()
		}
	}
	for _, m := range c.unfinished {
		c.require(!m.owesForward, 5, "a failed message was not forwarded", m)
	}
	c.unfinished = nil
}

// EndTTLs tells the checker that the test has edited the log, so that no expiry is later than now.
func (c *Checker) EndTTLs(now time.Time) {
	for _, m := range c.messages {
		if m.expires.After(now) {
			m.expires = now
		}
	}
}

// CommittedLate tells the checker of a publish that the following transactions could not see. Call it before Read.
func (c *Checker) CommittedLate(p LatePublish) { c.late = append(c.late, p) }

// visibleSize returns how many messages and bytes wait in a queue, as far as the current transaction could see.
func (c *Checker) visibleSize(q *queue) (messages, bytes int) {
	messages, bytes = q.waiting, q.bytes
	for _, p := range c.late {
		if c.position <= p.Written || c.position > p.Committed {
			continue
		}
		for id := p.Began + 1; id <= p.Written; id++ {
			if m := c.messages[id]; m != nil && m.state == waiting && m.key.queue == q {
				messages--
				bytes -= m.bytes
			}
		}
	}
	return messages, bytes
}

func (c *Checker) take(e *Event) {
	q := c.queues[e.Channel]
	switch {
	case e.Kind == "channel.declared" && e.Data.Kind == "queue":
		c.queues[e.Channel] = &queue{Policy: e.Data.Policy, policies: []*Event{e}, keys: map[string]*key{}}
	case e.Kind == "message.published":
		c.published(q, e)
	case e.Kind == "message.routed":
		c.routings[e.Position] = e
	case e.Kind == "message.copied":
		c.copied(q, e)
	case q == nil || e.Kind == "message.erased":
	case e.Kind == "channel.altered":
		q.mayEvict = q.mayEvict || q.Limit != e.Data.Limit
		q.Policy, q.policies = e.Data.Policy, append(q.policies, e)
	case e.Kind == "channel.deleted":
		delete(c.queues, e.Channel)
		c.keys = slices.DeleteFunc(c.keys, func(k *key) bool { return k.queue == q })
	case strings.HasPrefix(e.Kind, "circuit."):
		c.circuitChanged(c.key(q, e.Key), e)
	default:
		for _, id := range e.IDs {
			c.changed(q, id, e)
		}
	}
}

// checkLimits runs at the end of a transaction, since a publish may overfill a queue before it evicts.
func (c *Checker) checkLimits() {
	if c.Concurrent {
		return
	}
	for _, q := range c.queues {
		messages, bytes := c.visibleSize(q)
		full := q.Limit.Messages > 0 && messages > q.Limit.Messages || q.Limit.Bytes > 0 && bytes > q.Limit.Bytes
		for _, m := range q.added {
			c.require(!full || m.state != waiting, 8, "the queue was filled beyond its limit", m)
		}
		for _, m := range q.evicted {
			c.require(q.mayEvict, 8, "evicted without a publish or a new limit", m)
		}
		q.mayEvict, q.evicted, q.added = false, nil, nil
	}
}

// checkExpiring runs at the end of a transaction, since an expiry may make a dead letter again.
func (c *Checker) checkExpiring() {
	for _, m := range c.expiring {
		c.require(m.state == dead, 12, "a failed dead letter was removed by its TTL", m)
	}
	c.expiring = nil
}

func (c *Checker) require(holds bool, rule int, problem string, m *message) {
	if !holds {
		c.Violations = append(c.Violations, Violation{rule, problem, c.position, m.id, m.key})
	}
}
