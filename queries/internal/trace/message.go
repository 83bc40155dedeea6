package trace

import (
	"context"
	"math"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// MessageSource is a history.View, or a history.Page that has loaded many messages in advance.
type MessageSource interface {
	RequireCreation(ctx context.Context, id domain.MessageID) (*record.Creation, error)
	EachEvent(ctx context.Context, b *record.Creation, visit func(record.Event) (more bool)) error
	FillContent(ctx context.Context, b *record.Creation, m *record.Message) (now time.Time, err error)
	ReadCurrentState(read func(*history.Database) error) error
}

// ReplayMessage returns a message at a moment, or now if asOf is nil. visit, if not nil, gets each event that it applies.
func ReplayMessage(ctx context.Context, v MessageSource, id domain.MessageID, asOf *history.Moment, visit func(record.Event)) (record.Message, error) {
	b, err := v.RequireCreation(ctx, id)
	if err != nil {
		return record.Message{}, err
	}
	if asOf != nil && b.Position > asOf.Position {
		return record.Message{}, domain.NewError(domain.MessageNotFound, "There was no message %d at that moment.", id)
	}
	if asOf != nil {
		if err := v.ReadCurrentState(func(db *history.Database) error { return rewindTo(ctx, db, b, *asOf) }); err != nil {
			return record.Message{}, err
		}
	}
	m := record.InitialMessage(b)
	err = v.EachEvent(ctx, b, func(e record.Event) bool {
		if asOf != nil && e.Position > asOf.Position {
			return false
		}
		record.Apply(&m, &e.Event)
		if visit != nil {
			visit(e)
		}
		return true
	})
	if err != nil {
		return record.Message{}, err
	}
	now, err := v.FillContent(ctx, b, &m)
	if err != nil {
		return record.Message{}, err
	}
	if asOf != nil {
		now = asOf.At
	}
	record.ApplyImplicitChanges(&m, now, b.Deleted)
	return m, nil
}

// History is a page of the events of a message.
type History struct {
	OriginID domain.MessageID
	Events   []record.Event
	Missing  [][2]domain.Position // the gaps of the log since the message was created
	Omitted  []spec.Omission      // says so if the archive could not be read
}

// HistoryFilter selects a page of a history.
type HistoryFilter struct {
	Cursor string // from an earlier page
	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
}

// ReadHistory returns a page of the events that name a message, and the cursor of the next page.
func ReadHistory(ctx context.Context, log *history.Log, id domain.MessageID, f HistoryFilter) (h History, next string, err error) {
	after, limit, err := request.ParsePageParams(f.Cursor, f.Limit)
	if err != nil {
		return h, "", err
	}
	err = log.Read(ctx, func(v *history.View) error {
		v.ShowEvents()
		b, err := v.RequireCreation(ctx, id)
		if err == nil {
			h.OriginID = b.Origin
			h.Events, next, err = v.MessageEvents(ctx, b, after, limit)
			if err == nil && next == "" {
				err = v.CheckHistory(ctx, b, h.Events)
			}
		}
		if err == nil {
			h.Missing, err = v.Gaps(ctx, domain.Position(id), math.MaxInt64)
		}
		h.Omitted = v.Omitted()
		return err
	})
	return h, next, stmt.Wrap(err, "read history of message %d", id)
}

const firstOffsetAsOfSQL = `-- queries.firstOffsetAsOf
select coalesce((select (e.data ->> 'firstOffset')::bigint from leat_core.last_events('{stream.trimmed}', array[$1::integer], $2) e), 0) > $3`

const isDeletedAsOfSQL = `-- queries.isDeletedAsOf
select not exists (select from leat_core.rare_log('{channel.deleted}', $2, null, array[$1::integer]))`

// rewindTo clears b.Deleted and b.Trimmed if the channel was deleted, or the message trimmed, only after moment m.
func rewindTo(ctx context.Context, db *history.Database, b *record.Creation, m history.Moment) (err error) {
	if b.Deleted {
		err = db.Pool.QueryRow(ctx, isDeletedAsOfSQL, b.ChannelID, m.Position).Scan(&b.Deleted)
	}
	if err == nil && b.Trimmed {
		err = db.Pool.QueryRow(ctx, firstOffsetAsOfSQL, b.ChannelID, m.Position, *b.Offset).Scan(&b.Trimmed)
	}
	return err
}
