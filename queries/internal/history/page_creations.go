package history

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// loadCreations returns the requested messages in their order, except those that are unknown or are being erased.
func (l *pageLoader) loadCreations(ctx context.Context) (list []*loadedMessage, err error) {
	found := map[eventstore.MessageID]record.Creation{}
	if l.view.db != nil {
		if found, err = l.creationsAtPositions(ctx); err != nil {
			return nil, err
		}
	}
	var unlocated, absent []eventstore.MessageID
	for _, m := range l.Messages {
		switch _, known := found[m.ID]; {
		case known:
		case m.Position == 0:
			unlocated = append(unlocated, m.ID)
		default:
			absent = append(absent, m.ID)
		}
	}
	others, err := l.view.archivedCreations(ctx, absent)
	if err != nil {
		return nil, err
	}
	for ids := range slices.Chunk(unlocated, maxSearchesPerStatement) {
		more, err := l.view.Creations(ctx, ids)
		if err != nil {
			return nil, err
		}
		others = append(others, more...)
	}
	for _, b := range others {
		found[b.ID] = b
	}
	for i, m := range l.Messages {
		if b, known := found[m.ID]; known && (l.view.archived == nil || !l.view.archived.IsErased(b.Origin)) {
			list = append(list, &loadedMessage{Creation: b, index: i})
		}
		delete(found, m.ID) // a request may repeat a message
	}
	return list, nil
}

// creationsAtPositions returns the creations that the database has at the requested positions. Unlike View.Creations, it
// neither searches for each copy, nor opens a closed partition for each message.
func (l *pageLoader) creationsAtPositions(ctx context.Context) (map[eventstore.MessageID]record.Creation, error) {
	var positions []eventstore.Position
	wanted := map[eventstore.MessageID]bool{}
	for _, m := range l.Messages {
		positions = append(positions, cmp.Or(m.Position, eventstore.Position(m.ID))) // these are equal, except for a copy
		wanted[m.ID] = true
	}
	found := map[eventstore.MessageID]record.Creation{}
	err := l.view.db.eachEventAt(ctx, positions, func(e *record.Event) error {
		for _, b := range record.CreationsOf(e, new(record.ArrivalDataOf(e))) {
			if wanted[b.ID] {
				b.ChannelID = e.ChannelID
				found[b.ID] = b
			}
		}
		return l.keep(e)
	})
	if err != nil || len(found) == 0 {
		return found, err
	}
	if err := l.view.db.removeForgotten(ctx, found); err != nil {
		return nil, err
	}
	return found, l.view.db.fillChannelStates(ctx, found)
}

const forgottenSQL = `-- queries.forgotten
select m.id
from unnest($1::bigint[]) m (id)
where (select leat_core.forgotten($2)) @> m.id`

// removeForgotten removes the messages whose first event retention has kept only for the sake of others.
func (db *Database) removeForgotten(ctx context.Context, found map[eventstore.MessageID]record.Creation) error {
	ids := slices.Collect(maps.Keys(found))
	forgotten, err := stmt.Collect(ctx, db.Pool, pgx.RowTo[eventstore.MessageID], forgottenSQL, stmt.Int64s(ids), slices.Min(ids))
	for _, id := range forgotten {
		delete(found, id)
	}
	return err
}

// fillChannelStates fills in the state of each message's channel, or removes the message if the catalog lacks that.
func (db *Database) fillChannelStates(ctx context.Context, found map[eventstore.MessageID]record.Creation) error {
	channels := map[eventstore.ChannelID]*channelState{}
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
