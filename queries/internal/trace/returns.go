package trace

import (
	"context"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/queries/internal/record"
)

// Returned describes an operator's return of a message from an error queue, to the queue in which it had failed or to a named one.
type Returned struct {
	By       string
	At       time.Time
	From, To string
	Moved    bool // the operator has named the queue
}

// describeReturns sets Returned for those of the given members that a return has removed or created. The move of a message
// that no queue has forwarded shows as a redrive.
func (f *family) describeReturns(ctx context.Context, members []*lineageNode) error {
	parents, err := f.readRedrivenParents(ctx, members)
	if err != nil {
		return err
	}
	left := slices.DeleteFunc(slices.Concat(members, parents), func(r *lineageNode) bool { return !r.departure.isReturn || r.Cause != record.CauseDeadLetter })
	moves, err := f.readMoves(ctx, left)
	if err != nil {
		return err
	}
	for _, r := range left {
		for _, c := range moves[r.ID] {
			r.Returned = &Returned{By: r.departure.actor, At: r.departure.at, From: r.Channel, To: c.Channel, Moved: r.departure.isMove}
			c.Returned = r.Returned
		}
	}
	return nil
}

// readRedrivenParents returns the dead-letter copies from which an operator has made the members. Only their events mark a return.
func (f *family) readRedrivenParents(ctx context.Context, members []*lineageNode) ([]*lineageNode, error) {
	var parents []record.Creation
	var unread []domain.MessageID
	for _, r := range members {
		if r.Cause != record.CauseRedrive {
			continue
		}
		if parent := f.members[r.ParentID]; parent != nil {
			parents = append(parents, parent.creation)
		} else {
			unread = append(unread, r.ParentID)
		}
	}
	if len(unread) > 0 {
		read, err := f.view.Creations(ctx, unread)
		if err != nil {
			return nil, err
		}
		parents = append(parents, read...)
	}
	return f.readDepartures(ctx, slices.DeleteFunc(parents, func(b record.Creation) bool { return b.Cause != record.CauseDeadLetter }))
}
