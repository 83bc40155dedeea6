package history

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// FillContent fills in the content of a message and the time of its origin, and returns the current time.
func (v *View) FillContent(ctx context.Context, b *record.Creation, m *record.Message) (time.Time, error) {
	if !b.Archived {
		if now, err := v.db.fillContent(ctx, b, m); !v.isOld(b.Origin) || !errors.Is(err, pgx.ErrNoRows) {
			return now, err
		}
	}
	a, err := v.OpenArchive()
	if err != nil {
		return time.Time{}, err
	}
	if err := a.checkNotErased(b); err != nil {
		return time.Time{}, err
	}
	return a.FillContent(ctx, b, m)
}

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

func (db *Database) fillContent(ctx context.Context, b *record.Creation, m *record.Message) (now time.Time, err error) {
	err = db.Pool.QueryRow(ctx, contentSQL, b.Origin, b.Position).Scan(&now, &m.PublishedAt, &m.Payload, &m.ContentType, &m.Headers, &m.CausedBy)
	if errors.Is(err, pgx.ErrNoRows) { // the origin of a copy has left the log
		err = errors.Join(db.CheckRetained(ctx, domain.Position(b.Origin)), err)
	}
	return now, err
}

// FillContent is like View.FillContent, for a message in the archive.
func (a *Archive) FillContent(ctx context.Context, b *record.Creation, m *record.Message) (time.Time, error) {
	origin, err := a.Event(ctx, domain.Position(b.Origin))
	if err != nil || origin == nil {
		return time.Time{}, cmp.Or(err, a.notFoundError(b.Origin))
	}
	own, err := a.Event(ctx, b.Position)
	if err != nil || own == nil {
		return time.Time{}, cmp.Or(err, a.notFoundError(b.ID))
	}
	setContent(m, origin, own)
	return a.now(ctx)
}

// setContent is the Go equivalent of contentSQL.
func setContent(m *record.Message, origin, own *record.Event) {
	m.PublishedAt = origin.At
	m.Payload = origin.Payload
	m.ContentType = *cmp.Or(origin.ContentType, new(wire.ContentJSON))
	var added json.RawMessage
	if own.Position != origin.Position {
		added = own.Headers
	}
	m.Headers = record.MergeObjects(origin.Headers, added)
	m.CausedBy = nil
	if bytes.Contains(origin.Data, []byte(`"causedBy"`)) { // spares most messages of an export the parsing
		m.CausedBy = record.ArrivalDataOf(origin).CausedBy
	}
}

// Excerpt is the part of a message's content that a flow needs.
type Excerpt struct {
	Found   bool // the original message, which holds the content, was found
	Headers json.RawMessage
	Payload []byte // start of the payload
}

const excerptsSQL = `-- queries.excerpts
select o.position is not null,
       coalesce(o.headers, '{}') || coalesce(e.headers, '{}'),
       substring(o.payload for $3::integer)
from unnest($1::bigint[], $2::bigint[]) with ordinality m (origin, position, n)
left join lateral leat_core.event(m.origin) o on true
left join lateral leat_core.event(nullif(m.position, m.origin)) e on true
order by m.n`

func (db *Database) excerpts(ctx context.Context, list []record.Creation, size int) ([]Excerpt, error) {
	origins := make([]int64, len(list))
	positions := make([]int64, len(list))
	for i := range list {
		origins[i] = int64(list[i].Origin)
		positions[i] = int64(list[i].Position)
	}
	return stmt.WithGenericPlan(ctx, db.Pool, pgx.RowToStructByPos[Excerpt], excerptsSQL, origins, positions, size)
}

// Excerpts returns the headers and the first size bytes of the payload of each message, in the order given. Content that
// is gone, or is being erased, stays missing.
func (v *View) Excerpts(ctx context.Context, list []record.Creation, size int) (all []Excerpt, err error) {
	if v.db == nil {
		all = make([]Excerpt, len(list))
	} else if all, err = v.db.excerpts(ctx, list, size); err != nil {
		return nil, err
	}
	for i := range list {
		if all[i].Found || !v.isOld(list[i].Origin) {
			continue
		}
		var m record.Message
		_, err := v.FillContent(ctx, &list[i], &m)
		e, refused := errors.AsType[*domain.Error](err)
		switch {
		case err == nil:
			all[i] = Excerpt{true, m.Headers, slices.Clone(m.Payload[:min(len(m.Payload), size)])}
		case refused && (e.Code == domain.EventsGone || e.Code == domain.MessageNotFound || e.Code == domain.Busy):
		default:
			return nil, err
		}
	}
	return all, nil
}
