package queries

import (
	"context"
	"slices"

	"leat/eventstore"
)

// The methods in this file look up the events of messages, wherever they are. Retention keeps the events of a message
// that is still in use, so the database may have a message from before the boundary, and is asked first.

func (v *logView) isOld(id eventstore.MessageID) bool { return v.isArchived(eventstore.Position(id)) }

// inArchive reports whether some of a message's events may exist only in the archive. That applies to a message found
// in the archive, and to an old stream message: only in streams can retention keep a message but drop some of its
// events.
func (v *logView) inArchive(b *messageCreation) bool {
	return v.isOld(b.ID) && (b.archived || b.Offset != nil)
}

// ancestry returns a message, the message that it was copied from, and so on. It ends at the origin, or after the given
// number of steps. It returns nothing if the message does not exist.
func (v *logView) ancestry(ctx context.Context, id eventstore.MessageID, steps int) (path []messageCreation, err error) {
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

// creations returns how each message entered its channel, in any order, omitting unknown messages.
func (v *logView) creations(ctx context.Context, ids []eventstore.MessageID) ([]messageCreation, error) {
	return v.creationsWithAncestors(ctx, ids, 0)
}

// creationsWithAncestors also returns the ancestors that the database finds within the given number of steps.
func (v *logView) creationsWithAncestors(ctx context.Context, ids []eventstore.MessageID, steps int) (list []messageCreation, err error) {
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
	a, err := v.openArchive()
	if err != nil {
		return nil, err
	}
	more, err := a.creations(ctx, missing)
	return append(list, more...), err
}

// findCreation returns how a message entered its channel, or nil if the message does not exist.
func (v *logView) findCreation(ctx context.Context, id eventstore.MessageID) (*messageCreation, error) {
	found, err := v.ancestry(ctx, id, 0)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	return &found[0], nil
}

// requireCreation is like findCreation, but fails if there is no such message.
func (v *logView) requireCreation(ctx context.Context, id eventstore.MessageID) (*messageCreation, error) {
	b, err := v.findCreation(ctx, id)
	if err == nil && b == nil {
		err = v.messageNotFound(ctx, id)
	}
	return b, err
}

// messageNotFound distinguishes a message that never existed from a message that has left the log.
func (v *logView) messageNotFound(ctx context.Context, id eventstore.MessageID) error {
	if !v.isOld(id) {
		return v.db.notFoundError(ctx, id)
	}
	a, err := v.openArchive()
	if err != nil {
		return err
	}
	return a.notFoundError(id)
}

// messageEvents returns a page of a message's events, and the cursor of the next page.
func (v *logView) messageEvents(ctx context.Context, b *messageCreation, after cursor, limit int) (page []Event, next string, err error) {
	read := v.db.history
	if v.inArchive(b) {
		a, err := v.openArchive()
		if err != nil {
			return nil, "", err
		}
		read = a.history
	}
	if page, err = read(ctx, b, after, limit+1); err != nil || len(page) <= limit {
		return page, "", err
	}
	return page[:limit], cursor(page[limit-1].Position).String(), nil
}

// eachEvent visits the whole history of a message, page by page.
func (v *logView) eachEvent(ctx context.Context, b *messageCreation, visit func(Event) (more bool)) error {
	for after := cursor(0); ; {
		page, next, err := v.messageEvents(ctx, b, after, MaxLimit)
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
		after = cursor(page[len(page)-1].Position)
	}
}

// familyEvents returns the events of the given messages, sorted by message and position. If there are more than limit
// events, some messages' events may be omitted.
func (v *logView) familyEvents(ctx context.Context, list []messageCreation, limit int) (rows []familyEvent, err error) {
	for _, archived := range []bool{false, true} {
		var (
			part    []messageCreation
			numbers []int
		)
		for i := range list {
			if v.inArchive(&list[i]) == archived {
				part, numbers = append(part, list[i]), append(numbers, i+1)
			}
		}
		if len(part) == 0 {
			continue
		}
		read := v.db.familyEvents
		if archived {
			a, err := v.openArchive()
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
			e.messageOrdinal = numbers[e.messageOrdinal-1]
			rows = append(rows, e)
		}
	}
	slices.SortStableFunc(rows, func(a, b familyEvent) int { return a.messageOrdinal - b.messageOrdinal })
	return rows, nil
}
