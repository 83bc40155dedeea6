package queries

import (
	"context"
	"math"

	"leat/eventstore"
)

// replayMessage returns a message at a moment, or now if asOf is nil. visit, if not nil, gets each event that it applies.
func replayMessage(ctx context.Context, v *logView, id eventstore.MessageID, asOf *Moment, visit func(Event)) (Message, error) {
	b, err := v.requireCreation(ctx, id)
	if err != nil {
		return Message{}, err
	}
	if asOf != nil && b.Position > asOf.Position {
		return Message{}, eventstore.NewError(eventstore.MessageNotFound, "There was no message %d at position %d.", id, asOf.Position)
	}
	if asOf != nil {
		if err := v.readCurrentState(func(db *database) error { return rewindTo(ctx, db, b, *asOf) }); err != nil {
			return Message{}, err
		}
	}
	m := initialMessage(b)
	err = v.eachEvent(ctx, b, func(e Event) bool {
		if asOf != nil && e.Position > asOf.Position {
			return false
		}
		applyToMessage(&m, &e.Event)
		if visit != nil {
			visit(e)
		}
		return true
	})
	if err != nil {
		return Message{}, err
	}
	now, err := v.fillContent(ctx, b, &m)
	if err != nil {
		return Message{}, err
	}
	if asOf != nil {
		now = asOf.At
	}
	applyImplicitChanges(&m, now, b.Deleted)
	return m, nil
}

// History is a page of the events of a message.
type History struct {
	OriginID eventstore.MessageID
	Events   []Event
	Missing  [][2]eventstore.Position // the gaps of the log since the message was created
}

// HistoryFilter selects a page of a history.
type HistoryFilter struct {
	Cursor string // from an earlier page
	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
}

// readHistory returns a page of the events that name a message, and the cursor of the next page.
func readHistory(ctx context.Context, log *eventLog, id eventstore.MessageID, f HistoryFilter) (h History, next string, err error) {
	after, limit, err := parsePageParams(f.Cursor, f.Limit)
	if err != nil {
		return h, "", err
	}
	err = log.runOnLogOrArchive(ctx, func(v *logView) error {
		b, err := v.requireCreation(ctx, id)
		if err == nil {
			h.OriginID = b.Origin
			h.Events, next, err = v.messageEvents(ctx, b, after, limit)
			if err == nil && next == "" {
				err = v.checkHistory(ctx, b, h.Events)
			}
		}
		return err
	})
	if err == nil {
		h.Missing, err = log.MissingRanges(ctx, eventstore.Position(id), math.MaxInt64)
	}
	return h, next, wrapPgError(err, "read history of message %d", id)
}

const firstOffsetAsOfSQL = `-- queries.firstOffsetAsOf
select coalesce((select (e.data ->> 'firstOffset')::bigint from leat_core.last_events('{stream.trimmed}', array[$1::integer], $2) e), 0) > $3`

const isDeletedAsOfSQL = `-- queries.isDeletedAsOf
select not exists (select from leat_core.rare_log('{channel.deleted}', $2, null, array[$1::integer]))`

// rewindTo clears b.Deleted and b.Trimmed if the channel was deleted, or the message trimmed, only after moment m.
func rewindTo(ctx context.Context, db *database, b *messageCreation, m Moment) (err error) {
	if b.Deleted {
		err = db.pool.QueryRow(ctx, isDeletedAsOfSQL, b.ChannelID, m.Position).Scan(&b.Deleted)
	}
	if err == nil && b.Trimmed {
		err = db.pool.QueryRow(ctx, firstOffsetAsOfSQL, b.ChannelID, m.Position, *b.Offset).Scan(&b.Trimmed)
	}
	return err
}
