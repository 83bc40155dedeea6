package history

import (
	"context"

	"leat/eventstore/domain"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// Limits on how far past a copy's ID to search for its message.copied event, in copy events and in log positions. IDs
// and positions share one sequence. A transaction allocates the IDs of all its copies before the positions of their
// events, and other transactions may allocate in between, so the event can come well after the ID.
const (
	maxCopySearchEvents    = 100_000
	maxCopySearchPositions = 10_000_000
)

// creationEventSQL finds the publish or copy event that created the message m.id. The ID of a copy, unlike that of a
// published message, is never the position of an event.
const creationEventSQL = `
    select m.id,
           e.position,
           e.at,
           e.channel_id,
           e.priority,
           e.due_at,
           e.expires_at,
           e.stream_offset + coalesce(n.place, 1) - 1 as stream_offset,
           coalesce(e.routing_key, e.data -> 'keys' ->> (n.place - 1), '') as routing_key,
           coalesce(e.origin_ids[n.place], m.id) as origin,
           coalesce((e.data -> 'parents' ->> (n.place - 1))::bigint, e.origin_ids[n.place], (e.data ->> 'corrects')::bigint) as parent,
           case when n.place is not null then (e.data ->> 'from')::bigint end as routed,
           e.data -> 'causedBy' as causes
    from (
        select coalesce(
            (select case when f.kind = 'message.published' then f.position else 0 end from leat_core.event(m.id) f),
            leat_core.copied_at(m.id, $3, $4))
        offset 0
    ) b (position)
    cross join lateral leat_core.event(b.position) e
    cross join lateral (
        select array_position(case when e.kind = 'message.copied' then e.message_ids end, m.id)
    ) n (place)
    where not leat_core.forgotten(m.id) @> m.id`

const creationsWithAncestorsSQL = `-- queries.creationsWithAncestors
with recursive path as (
    select b.*, 0 as up
    from unnest($1::bigint[]) m (id)
    cross join lateral (` + creationEventSQL + `
    ) b
    union all
    select b.*, m.up + 1
    from (
        select p.parent, p.up
        from path p
        where p.parent is not null
          and p.up < $2
    ) m (id, up)
    cross join lateral (` + creationEventSQL + `
    ) b
)
select p.id,
       p.origin,
       coalesce(p.parent, 0),
       coalesce(r.data ->> 'cause', ''),
       p.position,
       c.name,
       c.id,
       c.kind = 'exchange',
       c.deleted_at is not null,
       p.routing_key,
       coalesce(p.priority, 0),
       p.at,
       p.due_at,
       p.expires_at,
       p.stream_offset,
       coalesce(p.stream_offset < s.first_offset, false),
       p.causes
from path p
cross join lateral (select * from leat.channels c where c.id = p.channel_id offset 0) c
left join lateral (select * from leat.streams s where s.channel_id = c.id offset 0) s on true
left join lateral leat_core.event(p.routed) r on true
order by p.up`

func (db *Database) creationsWithAncestors(ctx context.Context, ids []domain.MessageID, steps int) ([]record.Creation, error) {
	return stmt.WithGenericPlan(ctx, db.Pool, record.ScanCreation, creationsWithAncestorsSQL, stmt.Int64s(ids), steps, maxCopySearchPositions, maxCopySearchEvents)
}
