package invariants

import (
	"cmp"
	"slices"
	"time"
)

type state int

const (
	gone state = iota
	waiting
	inFlight
	dead
)

var transitions = map[string]struct {
	from []state
	to   state
}{
	"message.altered":       {[]state{waiting}, waiting},
	"message.delivered":     {[]state{waiting}, inFlight},
	"message.extended":      {[]state{inFlight}, inFlight},
	"message.acked":         {[]state{inFlight}, gone},
	"message.discarded":     {[]state{inFlight}, gone},
	"message.retried":       {[]state{inFlight}, waiting},
	"message.lease_expired": {[]state{inFlight}, waiting},
	"message.released":      {[]state{inFlight}, waiting},
	"message.dead_lettered": {[]state{waiting, inFlight}, dead},
	"message.expired":       {[]state{waiting}, gone},
	"message.purged":        {[]state{waiting, inFlight, dead}, gone},
	"message.recovered":     {[]state{dead}, waiting},
	"message.redriven":      {[]state{dead}, gone},
}

type message struct {
	id, origin             int64
	bytes                  int
	key                    *key // nil outside of queues
	state                  state
	last                   *Event
	due, firstDue, expires time.Time
	reason                 string // of its last death
	diedAt                 time.Time
	correctedIn            string // the transaction that has published it, if it is a correction
	probing                bool   // Leat has recovered it as a failed dead letter, and has yet to deliver it
	expiredAtClose         bool   // an operator has recovered it too late, by closing its circuit

	forwardOf    *message   // the dead letter of which it is the forwarded copy
	forwardedFor string     // the reason of that death
	forwardedIn  string     // the transaction of that forward
	redriveOf    *message   // the message that an operator has sent here as this one
	redriven     []*message // the copies in queues that an operator has made of it

	place    int64   // in the order of its key
	skipped  bool    // Leat must not recover it
	passable bool    // it died without a circuit having to open, or its TTL ended before its probe
	mayPass  []int64 // the places of the dead letters that a recovery by ID lets it pass

	// Since its arrival, or its last recovery by hand.
	attempts    int
	failed      bool  // it has died for a reason of its own
	forwardedTo []int // channels
	owesForward bool
}

func (m *message) held() bool { return m.reason == "circuit_open" }

// lateArrival reports whether the message was being published while its circuit opened. It is held, but the log says so later.
func (m *message) lateArrival() bool {
	return m.key.open && (m.last.Kind == "message.published" || m.last.Kind == "message.copied")
}

// final reports whether only an operator may recover the dead letter.
func (m *message) final() bool { return m.reason == "expired" || m.reason == "non_retryable" }

func (m *message) expiredAt(at time.Time) bool { return !m.expires.IsZero() && !at.Before(m.expires) }

func (m *message) move(to state) {
	m.count(-1)
	m.state = to
	m.count(1)
	if to == gone {
		m.key.messages = slices.DeleteFunc(m.key.messages, func(other *message) bool { return other == m })
	}
}

func (m *message) count(sign int) {
	if m.state == waiting {
		m.key.queue.waiting += sign
		m.key.queue.bytes += sign * m.bytes
	}
}

func (c *Checker) arrive(q *queue, m *message, key string, e *Event) {
	m.key, m.place, m.last = c.key(q, key), m.id, e
	m.due, m.firstDue, m.expires = e.Due, e.Due, e.Expires
	m.key.messages, m.key.events = append(m.key.messages, m), append(m.key.events, e)
	m.move(waiting)
}

func (c *Checker) published(q *queue, e *Event) {
	m := &message{id: e.Position, origin: e.Position, bytes: e.Bytes}
	c.messages[m.id] = m
	if q == nil {
		return
	}
	c.arrive(q, m, e.Key, e)
	q.mayEvict = true
	corrected := c.messages[e.Data.Corrects]
	if corrected == nil {
		q.added = append(q.added, m)
		return
	}
	m.correctedIn = e.Transaction
	if corrected.key == m.key {
		m.place = corrected.place
	}
	if corrected.held() && corrected.key.queue == q {
		m.due = corrected.due
	}
}

func (c *Checker) copied(q *queue, e *Event) {
	routing := c.routings[e.Data.From]
	for i, id := range e.IDs {
		m := &message{id: id, origin: e.Origins[i]}
		c.messages[id] = m
		key, parent := e.Key, c.messages[m.origin]
		if e.Data.Keys != nil {
			key = e.Data.Keys[i]
		}
		if e.Data.Parents != nil {
			parent = c.messages[e.Data.Parents[i]]
		}
		if parent != nil {
			m.bytes = parent.bytes
		}
		if q == nil {
			continue
		}
		c.arrive(q, m, key, e)
		related := routing != nil && parent != nil && parent.origin == m.origin
		c.require(related, 6, "a copy does not have the origin of its parent", m)
		switch {
		case !related:
		case routing.Data.Cause == "link":
			q.mayEvict, q.added = true, append(q.added, m)
		case routing.Data.Cause == "dead_letter" && parent.key != nil: // a point parks a message that is in no queue
			c.forwarded(parent, e)
			m.forwardOf, m.forwardedIn, m.forwardedFor = parent, e.Transaction, parent.reason
		case routing.Data.Cause == "redrive":
			parent.redriven = append(parent.redriven, m)
			m.redriveOf = parent
		}
	}
}

func (c *Checker) forwarded(m *message, e *Event) {
	m.key.events = append(m.key.events, e)
	c.require(!m.held(), 5, "a held message was forwarded", m)
	c.require(!slices.Contains(m.forwardedTo, e.Channel), 5, "forwarded again", m)
	m.forwardedTo, m.owesForward = append(m.forwardedTo, e.Channel), false
}

// changed applies an event to one of its messages.
func (c *Checker) changed(q *queue, id int64, e *Event) {
	m := c.messages[id]
	if m == nil || m.key == nil || m.key.queue != q {
		c.require(false, 10, e.Kind+" of a message that never arrived", &message{id: id, key: c.key(q, e.Key)})
		return
	}
	m.key.events = append(m.key.events, e)
	if m.last.Kind == "message.expired" && e.Data.Reason == "expired" && m.last.Transaction == e.Transaction {
		// The log has two events for an expiry that makes a dead letter.
		m.key.messages = append(m.key.messages, m)
		m.move(waiting)
	}
	m.last = e
	if m.state == gone {
		c.require(false, 4, e.Kind+" of a message that is gone", m)
		return
	}
	from := transitions[e.Kind].from
	if e.Data.Returned {
		from = []state{waiting}
		c.returned(m, e)
	}
	c.require(slices.Contains(from, m.state), 10, e.Kind+" in a state that does not allow it", m)
	if e.Data.Reason == "queue_full" && m.state == waiting {
		q.evicted = append(q.evicted, m)
	}
	if m.state == dead && m.final() && q.neverProbes() { // the cool-down would begin now
		m.key.noCoolDown = true
	}
	switch e.Kind {
	case "message.delivered":
		c.delivered(m, e)
	case "message.acked":
		m.key.acked()
	case "message.released":
		m.attempts--
	case "message.retried", "message.lease_expired":
		m.due = e.Due
	case "message.altered":
		if !e.Data.Kept { // otherwise it is what the engine remembers, which is under test
			m.due, m.firstDue = e.Due, time.Time{}
		}
	case "message.expired":
		c.expired(m, e)
	case "message.dead_lettered":
		c.died(m, e)
	case "message.recovered":
		c.recovered(m, e)
	case "message.purged":
		spared := m.held() && !m.skipped && m.key.open
		c.require(e.Data.Reason != "retention" || !spared, 9, "retention removed a held message", m)
		c.require(e.Data.Reason != "cancelled" && !e.Data.Held || e.Data.Held == (m.state == dead), 10, "a removal misstates whether it was held", m)
		c.require(!e.Data.Held || spared, 12, "a cancellation or purge removed a dead letter that was not held", m)
	}
	if transitions[e.Kind].to == gone && !e.byHand() {
		c.removedByLeat(m, e)
	}
	m.move(transitions[e.Kind].to)
}

// returned checks rule 14.
func (c *Checker) returned(m *message, e *Event) {
	c.require(!m.expiredAt(e.At), 2, "returned after its expiry", m)
	if len(m.redriven) != 1 {
		c.require(false, 14, "not returned once", m)
		return
	}
	to := m.redriven[0].key
	home := m.key
	undone := m.undoneForwards(to.queue, e.Data.Moved)
	if len(undone) == 0 && !e.Data.Moved {
		c.require(false, 14, "a message that was no dead letter was returned", m)
		return
	}
	for _, forwarded := range undone {
		dead := forwarded.forwardOf
		c.require(dead.state == gone && dead.last.Transaction == forwarded.forwardedIn, 14, "returned, although its queue had kept the dead letter", m)
		home = dead.key
	}
	c.require(to.name == home.name, 14, "returned with another key", m)
	c.require(to.queue == home.queue || e.Data.Moved, 14, "not returned to the queue where it died", m)
	c.require(to.queue != m.key.queue || !e.Data.Moved, 14, "moved to its own queue", m)
}

// undoneForwards returns the forwarded copies among a message and its ancestors whose forwards a return undoes, newest first. That is the
// forward into its queue. A move also undoes those since the message left the target, or else since its first failure.
func (m *message) undoneForwards(target *queue, moved bool) (undone []*message) {
	var passed []*message
	var lap []*queue // since the last redrive
	own := false
	for a := m; a != nil; a = cmp.Or(a.forwardOf, a.redriveOf) {
		if a.forwardOf == nil {
			lap = nil
			continue
		}
		source := a.forwardOf.key.queue
		if source == m.key.queue && a.key.queue == source { // to itself
			continue
		}
		if lap = append(lap, a.key.queue); a != m && slices.Contains(lap, source) { // a retry loop
			break
		}
		passed = append(passed, a)
		first := !own && a.key.queue == m.key.queue
		own = own || first
		switch {
		case !moved && first:
			return []*message{a}
		case moved && source == target:
			return passed
		case moved && (first || a.forwardedFor != "expired"):
			undone = passed
		}
	}
	return undone
}

// removedByLeat checks rule 12.
func (c *Checker) removedByLeat(m *message, e *Event) {
	q := m.key.queue
	switch {
	case m.probing:
		c.expiring = append(c.expiring, m)
	case m.state != dead:
	case e.Kind == "message.redriven":
		c.require(len(m.forwardedTo) > 0 && q.KeepsForwarded != nil && !*q.KeepsForwarded, 12, "a dead letter was moved away", m)
	default:
		c.require(e.Data.Reason == "retention" && !q.retains(e.At.Sub(m.diedAt)), 12, "a dead letter was removed before its retention had ended", m)
	}
}

func (c *Checker) delivered(m *message, e *Event) {
	q := m.key.queue
	m.attempts++
	m.probing = false
	c.require(!e.At.Before(m.due), 1, "delivered before it was due", m)
	c.require(!m.expiredAt(e.At), 2, "delivered after its expiry", m)
	c.require(q.Paused == "", 7, "delivered during a pause", m)
	c.require(q.KeyConcurrency == 0 || m.key.leased(e.At) < q.KeyConcurrency, 8, "delivered beyond keyConcurrency", m)
	if q.Mode == "fifo" {
		c.checkOrder(m, e)
	}
}

func (c *Checker) expired(m *message, e *Event) {
	c.require(m.expiredAt(e.At), 2, "expired before its expiry", m)
	c.require(!e.At.Before(m.firstDue), 2, "expired before it was first due", m)
}

func (c *Checker) died(m *message, e *Event) {
	q := m.key.queue
	m.reason = e.Data.Reason
	m.diedAt = e.At
	m.probing = false
	switch m.reason {
	case "circuit_open":
		return
	case "expired":
		c.expired(m, e)
	case "retries_exhausted":
		c.require(m.failed || q.maxDeliveries() > 0 && m.attempts >= q.maxDeliveries(), 9, "died before its last attempt", m)
		m.due = time.Time{} // the event of its last lease's expiry names a time, but there is no such retry
	}
	if !m.failed && c.queues[q.DeadLetterTo] != nil && e.Data.Cycle == nil {
		m.owesForward, c.unfinished = true, append(c.unfinished, m)
	}
	m.failed = true
	if m.reason == "expired" && (q.SkipExpired || m.expiredAtClose || c.closes[e.Transaction] != nil) {
		m.skipped = true
		return
	}
	if q.circuitsOn() {
		m.key.failures++
	}
	m.passable = !m.key.open && (!q.circuitsOn() || m.key.failures < q.Threshold)
}

func (c *Checker) recovered(m *message, e *Event) {
	k := m.key
	if e.byHand() {
		closed := c.closes[e.Transaction]
		if !m.held() || closed == nil || closed.Data.RenewTTL {
			m.expires = e.Expires
		}
		m.expiredAtClose = closed != nil && m.expiredAt(e.At)
		if closed != nil {
			k.recovery.add(m)
		}
		if !m.held() {
			m.due, m.firstDue = time.Time{}, time.Time{}
		}
		if e.Data.Admitted {
			m.admit(e)
		}
		m.attempts, m.failed, m.forwardedTo = 0, false, nil
	} else {
		m.probing = !m.held()
		c.require(!m.skipped, 4, "Leat recovered a skipped dead letter", m)
		c.require(!m.final(), 4, "Leat recovered an expired or non-retryable dead letter", m)
		c.require(!k.openedByHand, 4, "Leat recovered a dead letter of a circuit that was opened by hand", m)
		if trial := k.open && len(e.IDs) == 1 && len(k.deadLetters()) == len(k.messages); !trial {
			k.queue.added = append(k.queue.added, m)
		}
	}
	m.skipped, m.passable = false, false
}

// admit notes which messages one may pass that an operator lets through its circuit.
func (m *message) admit(e *Event) {
	m.mayPass = nil
	for _, other := range m.key.messages {
		// A message in flight can only be acked or die, and one that the same command recovers was dead.
		passes := other.state != waiting || other.lateArrival() || other.last.Transaction == e.Transaction
		if m.correctedIn == e.Transaction { // nobody has asked for it to come first
			passes = other.skipped || other.passable
		}
		if passes {
			m.mayPass = append(m.mayPass, other.place)
		}
	}
}
