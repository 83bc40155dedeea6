package queries

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// fillContent fills in the content of a message and the time of its origin, and returns the current time.
func (v *logView) fillContent(ctx context.Context, b *messageCreation, m *Message) (time.Time, error) {
	if !b.archived {
		if now, err := v.db.fillContent(ctx, b, m); !v.isOld(b.Origin) || !errors.Is(err, pgx.ErrNoRows) {
			return now, err
		}
	}
	a, err := v.openArchive()
	if err != nil {
		return time.Time{}, err
	}
	if err := a.checkNotErased(b); err != nil {
		return time.Time{}, err
	}
	return a.fillContent(ctx, b, m)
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

func (db *database) fillContent(ctx context.Context, b *messageCreation, m *Message) (now time.Time, err error) {
	err = db.pool.QueryRow(ctx, contentSQL, b.Origin, b.Position).Scan(&now, &m.PublishedAt, &m.Payload, &m.ContentType, &m.Headers, &m.CausedBy)
	if errors.Is(err, pgx.ErrNoRows) { // the origin of a copy has left the log
		err = errors.Join(db.checkRetained(ctx, eventstore.Position(b.Origin)), err)
	}
	return now, err
}

func (a *archivedLog) fillContent(ctx context.Context, b *messageCreation, m *Message) (time.Time, error) {
	origin, err := a.event(ctx, eventstore.Position(b.Origin))
	if err != nil || origin == nil {
		return time.Time{}, cmp.Or(err, a.notFoundError(b.Origin))
	}
	m.PublishedAt, m.Payload, m.ContentType = origin.At, origin.Payload, *cmp.Or(origin.ContentType, new(wire.ContentJSON))
	own, err := a.event(ctx, b.Position)
	if err != nil || own == nil {
		return time.Time{}, cmp.Or(err, a.notFoundError(b.ID))
	}
	m.Headers, m.CausedBy = mergeObjects(origin.Headers, own.Headers), arrivalDataOf(origin).CausedBy
	return a.now(ctx)
}

// contentExcerpt is the part of a message's content that a flow needs.
type contentExcerpt struct {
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

func (db *database) excerpts(ctx context.Context, list []messageCreation, size int) ([]contentExcerpt, error) {
	origins, positions := make([]int64, len(list)), make([]int64, len(list))
	for i := range list {
		origins[i], positions[i] = int64(list[i].Origin), int64(list[i].Position)
	}
	return queryWithGenericPlan(ctx, db.pool, pgx.RowToStructByPos[contentExcerpt], excerptsSQL, origins, positions, size)
}

// excerpts returns the headers and the first size bytes of the payload of each message, in the order given. Content that
// is gone, or is being erased, stays missing.
func (v *logView) excerpts(ctx context.Context, list []messageCreation, size int) (all []contentExcerpt, err error) {
	if v.db == nil {
		all = make([]contentExcerpt, len(list))
	} else if all, err = v.db.excerpts(ctx, list, size); err != nil {
		return nil, err
	}
	for i := range list {
		if all[i].Found || !v.isOld(list[i].Origin) {
			continue
		}
		var m Message
		_, err := v.fillContent(ctx, &list[i], &m)
		e, refused := errors.AsType[*eventstore.Error](err)
		switch {
		case err == nil:
			all[i] = contentExcerpt{true, m.Headers, slices.Clone(m.Payload[:min(len(m.Payload), size)])}
		case refused && (e.Code == eventstore.EventsGone || e.Code == eventstore.MessageNotFound || e.Code == eventstore.Busy):
		default:
			return nil, err
		}
	}
	return all, nil
}
