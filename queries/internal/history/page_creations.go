package history

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// loadCreations returns the requested messages in their order, except those that are unknown or are being erased.
func (l *pageLoader) loadCreations(ctx context.Context) (list []*loadedMessage, err error) {
	found := make(map[domain.MessageID]record.Creation, len(l.Messages))
	if l.view.db != nil {
		if err := l.readCreations(ctx, found); err != nil {
			return nil, err
		}
	}
	var unlocated, absent []domain.MessageID
	for _, m := range l.Messages {
		switch _, known := found[m.ID]; {
		case known:
		case m.Position == 0:
			unlocated = append(unlocated, m.ID)
		default:
			absent = append(absent, m.ID)
		}
	}
	archived, err := l.view.archivedCreations(ctx, absent)
	if err != nil {
		return nil, err
	}
	for _, b := range archived {
		found[b.ID] = b
	}
	if err := l.searchCreations(ctx, unlocated, found); err != nil {
		return nil, err
	}
	loaded := make([]loadedMessage, len(l.Messages))
	for i, m := range l.Messages {
		if b, known := found[m.ID]; known && (l.view.archived == nil || !l.view.archived.IsErased(b.Origin)) {
			loaded[i] = loadedMessage{Creation: b, index: i}
			list = append(list, &loaded[i])
		}
		delete(found, m.ID) // a request may repeat a message
	}
	return list, nil
}

// readCreations adds the creations that the database has in a sweep, or at the requested positions. Unlike View.Creations, it
// neither searches for each copy, nor opens a closed partition for each message.
func (l *pageLoader) readCreations(ctx context.Context, found map[domain.MessageID]record.Creation) error {
	if err := l.sweep(ctx, found); err != nil {
		return err
	}
	var positions []domain.Position
	for _, m := range l.Messages {
		_, known := found[m.ID]
		_, swept := l.swept[m.ID]
		if !known && (m.Position > 0 || !swept) {
			positions = append(positions, cmp.Or(m.Position, domain.Position(m.ID))) // these are equal, except for a copy
		}
	}
	return l.readCreationsAt(ctx, positions, found)
}

// readCreationsAt adds the requested messages that the events at some positions have created, and completes all that were found.
func (l *pageLoader) readCreationsAt(ctx context.Context, positions []domain.Position, found map[domain.MessageID]record.Creation) error {
	err := l.readEventsAt(ctx, positions, func(row *record.Event) { l.addCreations(found, row) })
	if err != nil || len(found) == 0 {
		return err
	}
	if err := l.view.db.removeForgotten(ctx, found); err != nil {
		return err
	}
	return l.view.db.fillChannelStates(ctx, found)
}

// addCreations adds the requested messages that an event has created, given its row.
func (l *pageLoader) addCreations(found map[domain.MessageID]record.Creation, row *record.Event) {
	if row.Kind != eventstore.MessagePublished && row.Kind != eventstore.MessageCopied { // kinds: arrives
		return
	}
	e := *row
	e.DueAt, e.ExpiresAt, e.Offset = copyOf(e.DueAt), copyOf(e.ExpiresAt), copyOf(e.Offset) // the creations outlive the row
	for _, b := range record.CreationsOf(&e, new(record.ArrivalDataOf(row))) {
		if l.requested[b.ID] {
			b.ChannelID = e.ChannelID
			found[b.ID] = b
		}
	}
}

func copyOf[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

// searchCreations searches for the creation of each message. The event of a large batch of copies lies far after their IDs, but
// once it is found for some of them, it also has the others.
func (l *pageLoader) searchCreations(ctx context.Context, ids []domain.MessageID, found map[domain.MessageID]record.Creation) error {
	for len(ids) > 0 {
		n := min(len(ids), maxSearchesPerStatement)
		list, err := l.view.Creations(ctx, ids[:n])
		if err != nil {
			return err
		}
		batches := map[domain.Position]bool{}
		for _, b := range list {
			found[b.ID] = b
			if !b.Archived {
				batches[b.Position] = true
			}
		}
		if ids = ids[n:]; len(ids) == 0 || len(batches) == 0 || len(batches) > n/minPageMessages {
			continue
		}
		others := map[domain.MessageID]record.Creation{}
		if err := l.readCreationsAt(ctx, slices.Collect(maps.Keys(batches)), others); err != nil {
			return err
		}
		maps.Copy(found, others)
		ids = slices.DeleteFunc(ids, func(id domain.MessageID) bool { return found[id].ID == id })
	}
	return nil
}

const forgottenSQL = `-- queries.forgotten
select m.id
from unnest($1::bigint[]) m (id)
where (select leat_core.forgotten($2)) @> m.id`

// removeForgotten removes the messages whose first event retention has kept only for the sake of others.
func (db *Database) removeForgotten(ctx context.Context, found map[domain.MessageID]record.Creation) error {
	ids := slices.Collect(maps.Keys(found))
	forgotten, err := stmt.Collect(ctx, db.Pool, pgx.RowTo[domain.MessageID], forgottenSQL, stmt.Int64s(ids), slices.Min(ids))
	for _, id := range forgotten {
		delete(found, id)
	}
	return err
}

// fillChannelStates fills in the state of each message's channel, or removes the message if the catalog lacks that.
func (db *Database) fillChannelStates(ctx context.Context, found map[domain.MessageID]record.Creation) error {
	channels := map[domain.ChannelID]*channelState{}
	for _, b := range found {
		channels[b.ChannelID] = nil
	}
	err := stmt.EachWithGenericPlan(ctx, db.Pool, scanChannelState, func(c *channelState) error {
		channels[c.id] = c
		return nil
	}, messageChannelsSQL, stmt.Int32s(slices.Collect(maps.Keys(channels))))
	if err != nil {
		return err
	}
	for id, b := range found {
		if c := channels[b.ChannelID]; c != nil {
			c.fill(&b)
			found[id] = b
		} else {
			delete(found, id)
		}
	}
	return nil
}
