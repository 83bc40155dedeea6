package history

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// The methods in this file look up the events of messages, wherever they are. Retention keeps the events of a message
// that is still in use, so the database may have a message from before the boundary, and is asked first.

func (v *View) isOld(id eventstore.MessageID) bool { return v.isArchived(eventstore.Position(id)) }

// ShowEvents says that the query returns the events of messages, and not only their state. The history of a message that
// retention has kept then comes from the archive, which also has the circuit events that name it.
func (v *View) ShowEvents() { v.showsEvents = true }

// inArchive reports whether some of the events that a query wants of a message may exist only in the archive. Only in
// streams can retention keep a message but drop events that change its state.
func (v *View) inArchive(b *record.Creation) bool {
	switch {
	case !v.isOld(b.ID):
		return false
	case b.Archived || b.Offset != nil:
		return true
	case v.archived != nil && v.archived.IsErased(b.Origin): // the archive would refuse it until its files are rewritten
		return false
	}
	return v.showsEvents && !b.Exchange
}

// Ancestry returns a message, the message that it was copied from, and so on. It ends at the origin, or after the given
// number of steps. It returns nothing if the message does not exist.
func (v *View) Ancestry(ctx context.Context, id eventstore.MessageID, steps int) (path []record.Creation, err error) {
	for id != 0 && len(path) <= steps {
		more, err := v.creationsWithAncestors(ctx, []eventstore.MessageID{id}, steps-len(path))
		if err != nil || len(more) == 0 {
			return path, err
		}
		path = append(path, more...)
		if id = more[len(more)-1].Parent; !v.isOld(id) {
			break // the database has followed the path as far as it leads
		}
	}
	return path, nil
}

// Creations returns how each message entered its channel, in any order, omitting unknown messages.
func (v *View) Creations(ctx context.Context, ids []eventstore.MessageID) ([]record.Creation, error) {
	return v.creationsWithAncestors(ctx, ids, 0)
}

// creationsWithAncestors also returns the ancestors that the database finds within the given number of steps.
func (v *View) creationsWithAncestors(ctx context.Context, ids []eventstore.MessageID, steps int) (list []record.Creation, err error) {
	if v.db != nil {
		list, err = v.db.creationsWithAncestors(ctx, ids, steps)
	}
	found := map[eventstore.MessageID]bool{}
	for i := range list {
		found[list[i].ID] = true
	}
	missing := slices.DeleteFunc(slices.Clone(ids), func(id eventstore.MessageID) bool { return found[id] || !v.isOld(id) })
	if err != nil || len(missing) == 0 {
		return list, err
	}
	a, err := v.OpenArchive()
	if err != nil {
		return nil, err
	}
	more, err := a.creations(ctx, missing)
	return append(list, more...), err
}

// findCreation returns how a message entered its channel, or nil if the message does not exist.
func (v *View) findCreation(ctx context.Context, id eventstore.MessageID) (*record.Creation, error) {
	found, err := v.Ancestry(ctx, id, 0)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	return &found[0], nil
}

// RequireCreation is like findCreation, but fails if there is no such message.
func (v *View) RequireCreation(ctx context.Context, id eventstore.MessageID) (*record.Creation, error) {
	b, err := v.findCreation(ctx, id)
	if err == nil && b == nil {
		err = v.MessageNotFound(ctx, id)
	}
	return b, err
}

// MessageNotFound distinguishes a message that never existed from a message that has left the log.
func (v *View) MessageNotFound(ctx context.Context, id eventstore.MessageID) error {
	if !v.isOld(id) {
		return v.db.notFoundError(ctx, id)
	}
	a, err := v.OpenArchive()
	if err != nil {
		return err
	}
	return a.notFoundError(id)
}

// MessageEvents returns a page of a message's events, and the cursor of the next page.
func (v *View) MessageEvents(ctx context.Context, b *record.Creation, after request.Cursor, limit int) (page []record.Event, next string, err error) {
	read := v.db.history
	if v.inArchive(b) {
		a, err := v.OpenArchive()
		if err != nil {
			return nil, "", err
		}
		read = a.history
	}
	if page, err = read(ctx, b, after, limit+1); err != nil || len(page) <= limit {
		return page, "", err
	}
	return page[:limit], request.Cursor(page[limit-1].Position).String(), nil
}

// EachEvent visits the whole history of a message, page by page.
func (v *View) EachEvent(ctx context.Context, b *record.Creation, visit func(record.Event) (more bool)) error {
	for after := request.Cursor(0); ; {
		page, next, err := v.MessageEvents(ctx, b, after, request.MaxLimit)
		if err != nil {
			return err
		}
		for _, e := range page {
			if !visit(e) {
				return nil
			}
		}
		if next == "" {
			return nil
		}
		after = request.Cursor(page[len(page)-1].Position)
	}
}

// FamilyEvents returns the events of the given messages, sorted by message and position. If there are more than limit
// events, some messages' events may be omitted.
func (v *View) FamilyEvents(ctx context.Context, list []record.Creation, limit int) (rows []FamilyEvent, err error) {
	for _, archived := range []bool{false, true} {
		var (
			part    []record.Creation
			numbers []int
		)
		for i := range list {
			if v.inArchive(&list[i]) == archived {
				part = append(part, list[i])
				numbers = append(numbers, i+1)
			}
		}
		if len(part) == 0 {
			continue
		}
		read := v.db.familyEvents
		if archived {
			a, err := v.OpenArchive()
			if err != nil {
				return nil, err
			}
			read = a.familyEvents
		}
		events, err := read(ctx, part, limit)
		if err != nil {
			return nil, err
		}
		for _, e := range events {
			e.MessageOrdinal = numbers[e.MessageOrdinal-1]
			rows = append(rows, e)
		}
	}
	slices.SortStableFunc(rows, func(a, b FamilyEvent) int { return a.MessageOrdinal - b.MessageOrdinal })
	return rows, nil
}
