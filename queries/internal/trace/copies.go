package trace

import (
	"cmp"
	"context"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// routedEventRef is an event that has made copies of a message.
type routedEventRef struct {
	parent   domain.MessageID
	position domain.Position
}

// readCopies returns the first copies that the given routing events made, sorted by event and ID, excluding the known IDs.
func readCopies(
	ctx context.Context, v *history.View, routes []routedEventRef, known []domain.MessageID, after domain.MessageID, limit int,
) (found []record.Creation, err error) {
	oldest := history.Infinity
	for _, r := range routes {
		oldest = min(oldest, domain.Position(r.parent))
	}
	err = v.ReadNewest(history.Range{Low: oldest, High: oldest}, history.Readers{
		InDatabase: func(db *history.Database, _ history.Range) error {
			found, err = liveCopies(ctx, db, routes, known, after, limit)
			return err
		},
		InArchive: func(a *history.Archive, _ history.Range) error { // its lookups continue into the database
			found, err = archivedCopies(ctx, a, routes, known, after, limit)
			return err
		},
	})
	return found, err
}

// copiesSQL reads the copies of each message, from the log positions listed in its message.routed events.
const copiesSQL = `-- queries.copies
select i.id,
       i.origin,
       r.parent,
       coalesce(e.data ->> 'cause', ''),
       c.position,
       h.name,
       h.id,
       h.kind = 'exchange',
       h.deleted_at is not null,
       coalesce(c.routing_key, c.data -> 'keys' ->> (i.place - 1), ''),
       coalesce(c.priority, 0),
       c.at,
       c.due_at,
       c.expires_at,
       c.stream_offset + i.place - 1,
       coalesce(c.stream_offset + i.place - 1 < s.first_offset, false),
       null::jsonb
from unnest($1::bigint[], $2::bigint[]) with ordinality r (parent, routed, n)
cross join lateral leat_core.event(r.routed) e
cross join lateral jsonb_array_elements_text(e.data -> 'to') t (position)
join lateral leat_core.event(t.position::bigint) c on c.kind = 'message.copied'
join leat.channels h on h.id = c.channel_id
cross join lateral (
    select p.place, c.message_ids[p.place] as id, c.origin_ids[p.place] as origin
    from unnest(array_positions(
        case
            when c.data ? 'parents'
            then array(select x::bigint from jsonb_array_elements_text(c.data -> 'parents') with ordinality y (x, n) order by y.n)
            else c.origin_ids
        end, r.parent)) p (place)
) i
left join leat.streams s on s.channel_id = h.id
where i.id <> all ($3::bigint[])
  and i.id > $4
  and not (select leat_core.forgotten(min(p)) from unnest($1::bigint[]) p) @> i.id
order by r.n, i.id
limit $5`

func liveCopies(ctx context.Context, db *history.Database, routes []routedEventRef, known []domain.MessageID, after domain.MessageID, limit int) ([]record.Creation, error) {
	parents := make([]int64, len(routes))
	routed := make([]int64, len(routes))
	for i, r := range routes {
		parents[i] = int64(r.parent)
		routed[i] = int64(r.position)
	}
	return stmt.WithGenericPlan(ctx, db.Pool, record.ScanCreation, copiesSQL, parents, routed, stmt.Int64s(known), after, limit)
}

func archivedCopies(
	ctx context.Context, a *history.Archive, routes []routedEventRef, known []domain.MessageID, after domain.MessageID, limit int,
) (found []record.Creation, err error) {
	made := map[domain.Position]map[domain.MessageID][]record.Creation{} // a cache, because many related messages share one message.routed event
	for _, r := range routes {
		if made[r.position] == nil {
			if made[r.position], err = copiesByParent(ctx, a, r.position); err != nil {
				return nil, err
			}
		}
		for _, b := range made[r.position][r.parent] {
			if b.ID <= after || slices.Contains(known, b.ID) {
				continue
			}
			whole, err := a.FillChannelState(ctx, &b)
			if whole {
				found = append(found, b)
			}
			if err != nil || len(found) == limit {
				return found, err
			}
		}
	}
	return found, nil
}

// copiesByParent returns the copies that a message.routed event has made, by their parents and in order.
func copiesByParent(ctx context.Context, a *history.Archive, p domain.Position) (map[domain.MessageID][]record.Creation, error) {
	routed, err := a.Event(ctx, p)
	if err != nil {
		return nil, err
	}
	how := record.ArrivalDataOf(routed)
	var all []record.Creation
	for _, to := range how.To {
		e, err := a.Event(ctx, to)
		if err != nil {
			return nil, err
		}
		if d := record.ArrivalDataOf(e); e != nil && e.Kind == eventstore.MessageCopied {
			all = append(all, record.CreationsOf(e, &d)...)
		}
	}
	slices.SortFunc(all, func(a, b record.Creation) int { return cmp.Compare(a.ID, b.ID) })
	copies := map[domain.MessageID][]record.Creation{}
	for _, b := range all {
		b.Cause = how.Cause
		copies[b.Parent] = append(copies[b.Parent], b)
	}
	return copies, nil
}
