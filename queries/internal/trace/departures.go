package trace

import (
	"context"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// departure says how a message has left its queue for other channels. The log has message.redriven both for an operator's
// move and for the queue's own, so only the cause of the routing before it tells them apart.
type departure struct {
	left     bool            // it has left, and lives on in copies
	cause    string          // of these copies: dead_letter or redrive
	routed   domain.Position // the event that has made them
	isReturn bool
	isMove   bool // it is a return to a named queue
	actor    string
	at       time.Time

	reason, consumerError string // of its last death
}

// applyEvent updates the departure from the message's next event.
func (d *departure) applyEvent(e *eventstore.Event) {
	switch e.Kind {
	case eventstore.MessageDeadLettered:
		reason, detail, class := record.FailureOf(e.Data)
		*d = departure{reason: reason, consumerError: failureText(class, detail)}
	case eventstore.MessageRouted:
		if cause := record.RoutingReason(e.Data); cause == record.CauseDeadLetter || cause == record.CauseRedrive {
			d.cause = cause
			d.routed = e.Position
		}
	case eventstore.MessageRedriven:
		d.left = d.routed != 0 && record.CorrectionIDOf(e.Data) == 0
		d.isReturn, d.isMove = record.ReturnMarks(e.Data)
		d.actor = e.Actor
		d.at = e.At
	default:
	}
}

func (d *departure) isForward() bool { return d.left && d.cause == record.CauseDeadLetter }

func (d *departure) hasExpired() bool { return d.reason == "expired" }

// maxMoves limits how many queues a dead letter is followed through, to see whether it has come back.
const maxMoves = 10

// moves has the copies with which messages have left their queues, by the ID of their parent.
type moves map[domain.MessageID][]*lineageNode

// readMoves follows messages from queue to queue. It reads beyond the limits of the family, which it leaves as it is.
func (f *family) readMoves(ctx context.Context, generation []*lineageNode) (moves, error) {
	found := moves{}
	for range maxMoves {
		var routes []routedEventRef
		for _, r := range generation {
			if _, followed := found[r.ID]; r.departure.left && !followed {
				found[r.ID] = nil
				routes = append(routes, routedEventRef{r.ID, r.departure.routed})
			}
		}
		if len(routes) == 0 {
			break
		}
		copies, err := readCopies(ctx, f.view, routes, []domain.MessageID{}, 0, maxFlowMessages)
		if err != nil {
			return nil, err
		}
		if generation, err = f.readDepartures(ctx, copies); err != nil {
			return nil, err
		}
		for _, c := range generation {
			found[c.ParentID] = append(found[c.ParentID], c)
		}
	}
	return found, nil
}

// readDepartures returns the messages with their departures, without adding them to the family.
func (f *family) readDepartures(ctx context.Context, list []record.Creation) (nodes []*lineageNode, err error) {
	var unread []record.Creation
	for _, b := range list {
		if r := f.members[b.ID]; r != nil {
			nodes = append(nodes, r)
		} else {
			unread = append(unread, b)
		}
	}
	others := family{view: f.view, members: map[domain.MessageID]*lineageNode{}}
	for some := range slices.Chunk(others.addMembers(unread), request.DefaultLimit) {
		if err := others.readEvents(ctx, some); err != nil {
			return nil, err
		}
		nodes = append(nodes, some...)
	}
	for _, r := range nodes {
		if err := f.completeDeparture(ctx, r); err != nil {
			return nil, err
		}
	}
	return nodes, nil
}

// completeDeparture reads the whole history of a message, if only its start was read.
func (f *family) completeDeparture(ctx context.Context, r *lineageNode) error {
	if r.State != "" {
		return nil
	}
	r.departure = departure{}
	return f.view.EachEvent(ctx, &r.creation, func(e record.Event) bool {
		r.departure.applyEvent(&e.Event)
		return true
	})
}

// arrivalIn returns the first message on the way from r that is in a queue, or nil. It compares names, because an archive has no
// channel IDs.
func (m moves) arrivalIn(queue string, r *lineageNode) *lineageNode {
	if r.Channel == queue {
		return r
	}
	for _, c := range m[r.ID] {
		if arrival := m.arrivalIn(queue, c); arrival != nil {
			return arrival
		}
	}
	return nil
}

// leadsToMove reports whether an operator has moved r, or a message on the way from r, to a named queue.
func (m moves) leadsToMove(r *lineageNode) bool {
	return r.departure.isMove || slices.ContainsFunc(m[r.ID], m.leadsToMove)
}
