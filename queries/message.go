package queries

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// States of messages that are not in a queue. The states that result from settling a message are declared elsewhere.
const (
	Redriven   State = "redriven"   // recovered to another channel, as a copy
	Routed     State = "routed"     // published to an exchange, which has only sent copies
	Unroutable State = "unroutable" // published to an exchange without a link for the message
	Streamed   State = "streamed"   // in a stream
	Trimmed    State = "trimmed"    // removed by the retention of its stream
)

// A copy has the content of its origin. The copy's own headers replace those of the origin.
const contentSQL = `-- queries.content
select clock_timestamp(),
       o.at,
       o.payload,
       coalesce(o.content_type, 'application/json'),
       coalesce(o.headers, '{}') || coalesce(e.headers, '{}'),
       o.data -> 'causedBy'
from leat_core.event($1) o
cross join leat_core.event($2) e`

func (l liveLog) fillContent(ctx context.Context, b *messageCreation, m *Message) (now time.Time, err error) {
	err = l.q.pool.QueryRow(ctx, contentSQL, b.Origin, b.Position).Scan(&now, &m.PublishedAt, &m.Payload, &m.ContentType, &m.Headers, &m.CausedBy)
	if errors.Is(err, pgx.ErrNoRows) { // the origin of a copy has left the log
		err = errors.Join(l.checkRetained(ctx, eventstore.Position(b.Origin)), err)
	}
	return now, err
}

// Message returns where a message is now. It reads the log, so it works without the queue
// views, and also long after the message has left its queue.
func (q *Queries) Message(ctx context.Context, id eventstore.MessageID) (Message, error) {
	m, err := q.messageFromLog(ctx, id, nil)
	if err == nil && q.pool != nil { // an archive has no circuits
		err = fillDeadKinds(ctx, q.pool, m.Channel, &m)
	}
	return m, wrapPgError(err, "look at message %d", id)
}

func (q *Queries) messageFromLog(ctx context.Context, id eventstore.MessageID, asOf *Moment) (m Message, err error) {
	from := q.runOnLogOrArchive
	if asOf != nil {
		from = q.runPreferringReplica
	}
	err = from(ctx, func(q *Queries) error {
		m, err = q.message(ctx, id, asOf)
		return err
	})
	return m, err
}

// message returns the message at a moment. nil means now.
func (q *Queries) message(ctx context.Context, id eventstore.MessageID, asOf *Moment) (Message, error) {
	return q.replayMessage(ctx, id, asOf, func(Event) {})
}

// replayMessage is like message, and also visits each event that it applies.
func (q *Queries) replayMessage(ctx context.Context, id eventstore.MessageID, asOf *Moment, visit func(Event)) (Message, error) {
	b, err := q.findCreation(ctx, id)
	if err != nil {
		return Message{}, err
	}
	if b == nil {
		return Message{}, q.messageNotFound(ctx, id)
	}
	if asOf != nil && b.Position > asOf.Position {
		return Message{}, eventstore.NewError(eventstore.MessageNotFound, "There was no message %d at position %d.", id, asOf.Position)
	}
	if asOf != nil {
		if err := b.rewindTo(ctx, q, *asOf); err != nil {
			return Message{}, err
		}
	}
	known, err := q.readTransitions(ctx)
	if err != nil {
		return Message{}, err
	}
	m := initialMessage(b)
	err = q.eachEvent(ctx, b, func(e Event) bool {
		if asOf != nil && e.Position > asOf.Position {
			return false
		}
		m.apply(&e.Event, known)
		visit(e)
		return true
	})
	if err != nil {
		return Message{}, err
	}
	now, err := q.source.fillContent(ctx, b, &m)
	if err != nil {
		return Message{}, err
	}
	if asOf != nil {
		now = asOf.At
	}
	m.applyImplicitChanges(now, b.Deleted)
	return m, nil
}

// applyImplicitChanges applies the state changes that are not in a message's own events: it becomes Deleted if its channel was
// deleted while holding it, and Ready if its delay has passed.
func (m *Message) applyImplicitChanges(now time.Time, deleted bool) {
	switch m.State {
	case Delayed, Ready, InFlight, Dead, Streamed, Trimmed:
		if deleted {
			m.State = Deleted
		}
	}
	if m.State == Delayed && (m.DueAt == nil || !m.DueAt.After(now)) {
		m.State, m.DueAt = Ready, nil
	}
}

// initialMessage returns a message's initial state, without its content.
func initialMessage(b *messageCreation) Message {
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

// apply applies one event to a message.
func (m *Message) apply(e *eventstore.Event, known transitionsByKind) {
	does, ok := known[e.Kind]
	if !ok {
		if e.Kind == eventstore.MessageRouted && m.State == Unroutable && routingReason(e.Data) != CauseRepublish {
			m.State = Routed
		}
		return
	}
	if e.Priority != nil {
		m.Priority = int(*e.Priority)
	}
	m.DueAt, m.LeaseUntil = nil, nil
	m.Reason, m.Detail, m.ErrorClass, m.DiedAt = "", "", "", nil
	if does.Attempts == nil {
		m.Attempts, m.ExpiresAt = 0, e.ExpiresAt
	} else {
		m.Attempts += *does.Attempts
	}
	if does.State == nil {
		m.State = State(strings.TrimPrefix(string(e.Kind), "message."))
	} else {
		m.State = stateByNumber[*does.State]
	}
	switch {
	case e.Kind == eventstore.MessageDelivered:
		m.LeaseUntil, m.Owner, m.Delivery = e.DueAt, e.Actor, e.Position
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
		m.Reason, m.Detail, m.ErrorClass = failureOf(e.Data)
	case m.State == Purged:
		reason, _, _ := failureOf(e.Data)
		m.Cancelled = reason == "cancelled"
	}
	m.Owner, m.Delivery = "", 0
}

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

// routingReason reads from the data of a message.routed event why copies were made.
func routingReason(data json.RawMessage) string {
	var d struct {
		Cause string `json:"cause"`
	}
	if len(data) == 0 || json.Unmarshal(data, &d) != nil {
		return ""
	}
	return d.Cause
}

// failureOf reads from the data of an event why a message has failed or was removed.
func failureOf(data json.RawMessage) (reason, detail, class string) {
	var d struct {
		Reason     string `json:"reason"`
		Detail     string `json:"detail"`
		ErrorClass string `json:"errorClass"`
	}
	if err := json.Unmarshal(data, &d); err != nil {
		// Another program may have written the event, with data that Leat does not know.
		return "", "", ""
	}
	return d.Reason, d.Detail, d.ErrorClass
}
