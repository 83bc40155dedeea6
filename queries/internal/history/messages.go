package history

import (
	"context"
	"maps"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// The methods in this file look up the events of messages, wherever they are. Retention keeps the events of a message
// that is still in use, so the database may have a message from before the boundary, and is asked first.

func (v *View) isOld(id domain.MessageID) bool { return v.isArchived(domain.Position(id)) }

// ShowEvents says that the query returns the events of messages, and not only their state. The history of a dead letter that
// retention has kept then comes from the archive, which also has the circuit events that name it. The query has to report Omitted.
func (v *View) ShowEvents() { v.showsEvents = true }

// inArchive reports whether some of the events that decide a message's state may exist only in the archive. Only in
// streams can retention keep a message but drop such events.
func (v *View) inArchive(b *record.Creation) bool {
	return v.isOld(b.ID) && (b.Archived || b.Offset != nil)
}

// mayLackCircuitEvents reports whether the query wants more of a kept message than the database has, if it was dead-lettered.
func (v *View) mayLackCircuitEvents(b *record.Creation) bool {
	if v.archived != nil && v.archived.IsErased(b.Origin) { // the archive would refuse it until its files are rewritten
		return false
	}
	return v.showsEvents && v.isOld(b.ID) && !b.Exchange
}

// wasDeadLettered looks at all kept events of a message, so that each page of its history comes from the same place.
func (v *View) wasDeadLettered(ctx context.Context, b *record.Creation) (bool, error) {
	found, known := v.deadLettered[b.ID]
	if known {
		return found, nil
	}
	err := v.db.View().EachEvent(ctx, b, func(e record.Event) bool {
		found = e.Kind == eventstore.MessageDeadLettered
		return !found
	})
	if err != nil {
		return false, err
	}
	if v.deadLettered == nil {
		v.deadLettered = map[domain.MessageID]bool{}
	}
	v.deadLettered[b.ID] = found
	return found, nil
}

// archiveFor returns the archive if a message's events are read from there, and otherwise nil.
func (v *View) archiveFor(ctx context.Context, b *record.Creation) (*Archive, error) {
	if v.inArchive(b) {
		return v.OpenArchive()
	}
	if v.mayLackCircuitEvents(b) {
		if dead, err := v.wasDeadLettered(ctx, b); err != nil || dead {
			return v.optionalArchive(), err
		}
	}
	return nil, nil
}

// Ancestry returns a message, the message that it was copied from, and so on. It ends at the origin, or after the given
// number of steps. It returns nothing if the message does not exist.
func (v *View) Ancestry(ctx context.Context, id domain.MessageID, steps int) (path []record.Creation, err error) {
	for id != 0 && len(path) <= steps {
		more, err := v.creationsWithAncestors(ctx, []domain.MessageID{id}, steps-len(path))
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
func (v *View) Creations(ctx context.Context, ids []domain.MessageID) ([]record.Creation, error) {
	return v.creationsWithAncestors(ctx, ids, 0)
}

// creationsWithAncestors also returns the ancestors that the database finds within the given number of steps.
func (v *View) creationsWithAncestors(ctx context.Context, ids []domain.MessageID, steps int) (list []record.Creation, err error) {
	if v.db != nil {
		list, err = v.db.creationsWithAncestors(ctx, ids, steps)
	}
	found := map[domain.MessageID]bool{}
	for i := range list {
		found[list[i].ID] = true
	}
	if err != nil {
		return list, err
	}
	more, err := v.archivedCreations(ctx, slices.DeleteFunc(slices.Clone(ids), func(id domain.MessageID) bool { return found[id] }))
	return append(list, more...), err
}

// archivedCreations looks for messages that the database lacks in the archive, if they are old enough.
func (v *View) archivedCreations(ctx context.Context, ids []domain.MessageID) ([]record.Creation, error) {
	old := slices.DeleteFunc(slices.Clone(ids), func(id domain.MessageID) bool { return !v.isOld(id) })
	if len(old) == 0 {
		return nil, nil
	}
	a, err := v.OpenArchive()
	if err != nil {
		return nil, err
	}
	return a.creations(ctx, old)
}

// findCreation returns how a message entered its channel, or nil if the message does not exist.
func (v *View) findCreation(ctx context.Context, id domain.MessageID) (*record.Creation, error) {
	found, err := v.Ancestry(ctx, id, 0)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	return &found[0], nil
}

// RequireCreation is like findCreation, but fails if there is no such message.
func (v *View) RequireCreation(ctx context.Context, id domain.MessageID) (*record.Creation, error) {
	b, err := v.findCreation(ctx, id)
	if err == nil && b == nil {
		err = v.MessageNotFound(ctx, id)
	}
	return b, err
}

// MessageNotFound distinguishes a message that never existed from a message that has left the log.
func (v *View) MessageNotFound(ctx context.Context, id domain.MessageID) error {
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
	a, err := v.archiveFor(ctx, b)
	if err != nil {
		return nil, "", err
	}
	read := v.db.history
	if a != nil {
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
	var kept, archived []int // indexes of list
	for i := range list {
		if v.inArchive(&list[i]) {
			archived = append(archived, i)
		} else {
			kept = append(kept, i)
		}
	}
	if rows, err = readFamilyPart(ctx, v.db.familyEvents, list, kept, limit); err != nil {
		return nil, err
	}
	dead := map[int]bool{}
	for _, e := range rows {
		i := e.MessageOrdinal - 1
		if e.Kind == eventstore.MessageDeadLettered && !e.MarksSearchEnd && v.mayLackCircuitEvents(&list[i]) && v.optionalArchive() != nil {
			dead[i] = true
		}
	}
	if archived = slices.AppendSeq(archived, maps.Keys(dead)); len(archived) == 0 {
		return rows, nil
	}
	a, err := v.OpenArchive()
	if err != nil {
		return nil, err
	}
	slices.Sort(archived)
	more, err := readFamilyPart(ctx, a.familyEvents, list, archived, limit)
	if err != nil {
		return nil, err
	}
	rows = slices.DeleteFunc(rows, func(e FamilyEvent) bool { return dead[e.MessageOrdinal-1] })
	rows = append(rows, more...)
	slices.SortStableFunc(rows, func(a, b FamilyEvent) int { return a.MessageOrdinal - b.MessageOrdinal })
	return rows, nil
}

// readFamilyPart reads the events of the messages at some indexes of a list. Their ordinals refer to the whole list.
func readFamilyPart(
	ctx context.Context, read func(context.Context, []record.Creation, int) ([]FamilyEvent, error), list []record.Creation, indexes []int, limit int,
) ([]FamilyEvent, error) {
	if len(indexes) == 0 {
		return nil, nil
	}
	part := make([]record.Creation, len(indexes))
	for n, i := range indexes {
		part[n] = list[i]
	}
	rows, err := read(ctx, part, limit)
	for n := range rows {
		rows[n].MessageOrdinal = indexes[rows[n].MessageOrdinal-1] + 1
	}
	return rows, err
}
