package record

import (
	"encoding/json"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// State says where a message is.
type State string

// States of a message: four for messages in a queue, then those of messages that have left
// it.
const (
	Ready    State = "ready"
	Delayed  State = "delayed"
	InFlight State = "in_flight"
	Dead     State = "dead"

	Acked     State = "acked"
	Discarded State = "discarded"
	Purged    State = "purged"
	Expired   State = "expired"
	Deleted   State = "deleted" // deleted with its channel
)

// States of messages that are not in a queue. The states that result from settling a message are declared elsewhere.
const (
	Redriven   State = "redriven"   // recovered to another channel, as a copy
	Routed     State = "routed"     // published to an exchange, which has only sent copies
	Unroutable State = "unroutable" // published to an exchange without a link for the message
	Streamed   State = "streamed"   // in a stream
	Trimmed    State = "trimmed"    // removed by the retention of its stream
)

// StateByNumber are the states by their numbers in leat.queue_runs.
var StateByNumber = []State{Ready, Delayed, InFlight, Dead}

// Message is a message as its queue, or the log, has it.
type Message struct {
	ID          domain.MessageID
	OriginID    domain.MessageID
	Channel     string
	RoutingKey  string
	Priority    int
	Offset      *domain.Offset // set only in a stream
	State       State
	Attempts    int // deliveries that count as attempts
	PublishedAt time.Time
	DueAt       *time.Time // delayed, or dead behind a circuit: earliest time of the next delivery
	ExpiresAt   *time.Time
	Delivery    domain.Position // in flight: the current delivery
	LeaseUntil  *time.Time      // in flight: end of the lease
	Owner       string          // in flight: name of the consumer
	Reason      string          // dead: why the message died
	Detail      string          // dead: reason that the last consumer gave
	ErrorClass  string          // dead: error class that the last consumer gave
	DiedAt      *time.Time      // dead: time of death
	DeadKind    string          // dead, in a FIFO queue: failed, held or skipped; "" in the past and in a search
	Payload     []byte
	PayloadSize int    // full size of the payload if Payload is truncated; otherwise 0
	Excerpt     string // the matching part of the payload or metadata; set only by Find
	ContentType string
	Headers     json.RawMessage
	CausedBy    []domain.MessageID // a copy has the causes of its origin
	Cancelled   bool               // purged: it was cancelled, by ID or by routing key

	ForwardedFrom *Forwarding // nil in the past and in a search

	End     *Event  // the event with which it ended; set only by Find, with Full or Ended
	History []Event // set only by Find, with Full
}

// Forwarding describes the dead letter of which a message is the forwarded copy.
type Forwarding struct {
	Channel    string           // the queue in which it died
	MessageID  domain.MessageID // its ID in that queue
	Reason     string
	Detail     string // reason that the last consumer gave
	ErrorClass string // error class that the last consumer gave
	DiedAt     time.Time
	Outcome    string // ForwardFailed, ForwardRetrying or ForwardDelayed; "" once the copy has left its queue
}

// IsQueued reports whether the message is in a queue, also as a dead letter.
func IsQueued(m *Message) bool {
	return m.State == Ready || m.State == Delayed || m.State == InFlight || m.State == Dead
}

// WaitsWithTTL reports whether the message will expire unless a consumer settles it.
func WaitsWithTTL(m *Message) bool { return m.ExpiresAt != nil && IsQueued(m) && m.State != Dead }

// InitialMessage returns a message's initial state, without its content.
func InitialMessage(b *Creation) Message {
	m := Message{
		ID:          b.ID,
		OriginID:    b.Origin,
		Channel:     b.Channel,
		RoutingKey:  b.RoutingKey,
		Priority:    b.Priority,
		Offset:      b.Offset,
		State:       Delayed,
		PublishedAt: b.At,
		DueAt:       b.DueAt,
		ExpiresAt:   b.ExpiresAt,
	}
	switch {
	case b.Exchange:
		m.State = Unroutable
	case b.Trimmed:
		m.State = Trimmed
	case b.Offset != nil:
		m.State = Streamed
	}
	return m
}

// Apply applies one event to a message.
func Apply(m *Message, e *eventstore.Event) {
	does, ok := Transitions[e.Kind]
	if !ok {
		if e.Kind == eventstore.MessageRouted && m.State == Unroutable && RoutingReason(e.Data) != CauseRepublish {
			m.State = Routed
		}
		return
	}
	if e.Priority != nil {
		m.Priority = int(*e.Priority)
	}
	m.DueAt = nil
	m.LeaseUntil = nil
	m.Reason = ""
	m.Detail = ""
	m.ErrorClass = ""
	m.DiedAt = nil
	if does.Attempts == nil {
		m.Attempts = 0
		m.ExpiresAt = e.ExpiresAt
	} else {
		m.Attempts += *does.Attempts
	}
	if does.State == nil {
		m.State = State(strings.TrimPrefix(string(e.Kind), "message."))
	} else {
		m.State = StateByNumber[*does.State]
	}
	switch {
	case e.Kind == eventstore.MessageDelivered:
		m.LeaseUntil = e.DueAt
		m.Owner = e.Actor
		m.Delivery = e.Position
		return
	case m.State == InFlight:
		m.LeaseUntil = e.DueAt
		return
	case m.State == Delayed:
		m.DueAt = e.DueAt
	case m.State == Dead:
		at := e.At
		m.DiedAt = &at
		m.DueAt, m.ExpiresAt = heldTimes(e.Data)
		m.Reason, m.Detail, m.ErrorClass = FailureOf(e.Data)
	case m.State == Purged:
		reason, _, _ := FailureOf(e.Data)
		m.Cancelled = reason == "cancelled"
	}
	m.Owner = ""
	m.Delivery = 0
}

// ApplyImplicitChanges applies the state changes that are not in a message's own events: it becomes Deleted if its channel was
// deleted while holding it, and Ready if its delay has passed.
func ApplyImplicitChanges(m *Message, now time.Time, deleted bool) {
	switch m.State {
	case Delayed, Ready, InFlight, Dead, Streamed, Trimmed:
		if deleted {
			m.State = Deleted
		}
	}
	if m.State == Delayed && (m.DueAt == nil || !m.DueAt.After(now)) {
		m.State = Ready
		m.DueAt = nil
	}
}

// Transition says what a kind of event does to a message. It is a row of leat.effects.
type Transition struct {
	Kind     domain.Kind
	State    *int16 // new state of the message, an index of StateByNumber; nil: the message has left its queue
	Attempts *int   // added to the attempts; nil: the attempts start again at 0
}

// Transitions is a Go copy of leat.effects, which says what each kind of event does to a message, and never changes
// (TestEffectsOfAnArchive).
//
// kinds: moves
var Transitions = func() map[domain.Kind]Transition {
	ready := new(int16(0))
	delayed := new(int16(1))
	inFlight := new(int16(2))
	dead := new(int16(3))
	known := map[domain.Kind]Transition{}
	for _, e := range []Transition{
		{eventstore.MessageDelivered, inFlight, new(1)},
		{eventstore.MessageExtended, inFlight, new(0)},
		{eventstore.MessageAltered, delayed, new(0)},
		{eventstore.MessageReleased, ready, new(-1)},
		{eventstore.MessageRetried, delayed, new(0)},
		{eventstore.MessageLeaseExpired, delayed, new(0)},
		{eventstore.MessageDeadLettered, dead, new(0)},
		{eventstore.MessageRecovered, ready, nil},
		{eventstore.MessageAcked, nil, new(0)},
		{eventstore.MessageDiscarded, nil, new(0)},
		{eventstore.MessagePurged, nil, new(0)},
		{eventstore.MessageExpired, nil, new(0)},
		{eventstore.MessageRedriven, nil, new(0)},
	} {
		known[e.Kind] = e
	}
	return known
}()

// heldTimes reads from the data of a message.dead_lettered event the times that a message keeps behind a circuit.
func heldTimes(data json.RawMessage) (due, expires *time.Time) {
	var d struct {
		Reason    string     `json:"reason"`
		DueAt     *time.Time `json:"dueAt"`
		ExpiresAt *time.Time `json:"expiresAt"`
	}
	if json.Unmarshal(data, &d) != nil || d.Reason != "circuit_open" {
		return nil, nil
	}
	return d.DueAt, d.ExpiresAt
}
