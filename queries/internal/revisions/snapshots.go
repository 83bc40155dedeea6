package revisions

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/queries/internal/history"
	"leat/queries/internal/stmt"
)

// snapshotStatesSQL finds the objects of the events at $1 in the latest catalog snapshot before each, and returns them in
// the form of their events, which reverses leat_core.catalog_effects. Points are not in the catalog: retention saves them
// in its own event. An event gets no row if its object is not found, but may have been declared in a missing part of the log.
//
// Finding a snapshot reads all of its pages, so that is done only for the newest event that each snapshot serves.
const snapshotStatesSQL = `-- queries.snapshotStates
with recursive snapshots as (
    select w.newest, s.base, s.after, s.last, leat_core.catalog_known(w.newest - 1) as known
    from (select max(p) as newest from unnest($1::bigint[]) p) w
    cross join lateral leat_core.catalog_snapshot(w.newest - 1) s
    union all
    select w.newest, s.base, s.after, s.last, leat_core.catalog_known(w.newest - 1)
    from snapshots later
    cross join lateral (select p as newest from unnest($1::bigint[]) p where p <= later.base order by p desc limit 1) w
    cross join lateral leat_core.catalog_snapshot(w.newest - 1) s
    where later.base > 0
), wanted as materialized (
    select e.position, e.at, e.channel_id, e.data, k.noun, s.base, s.known,
           case k.noun when 'channel' then e.channel_id::text when 'link' then e.data ->> 'id' else e.data ->> k.noun end as key
    from unnest($1::bigint[]) w (position)
    cross join lateral (select * from leat_core.event(w.position) offset 0) e
    cross join lateral split_part(e.kind::text, '.', 1) k (noun)
    join snapshots s on w.position > s.base and w.position <= s.newest
), saved as materialized (
    select s.base, p.subject, k.key, r.state
    from snapshots s
    cross join lateral (
        select p.data ->> 'table' as subject, p.data -> 'rows' as states
        from leat_core.rare_log('{catalog.snapshot}', coalesce(s.after, 0), coalesce(s.last, 0)) p
        where p.data -> 'as_of' = to_jsonb(s.base)
          and p.data ->> 'table' in (select w.noun || 's' from wanted w union select 'permissions' from wanted w where w.noun = 'user')
        union all
        select 'points', d.data -> 'points'
        from leat_core.dropped_state() d
        where exists (select from wanted w where w.noun = 'point')
        offset 0
    ) p
    cross join lateral jsonb_array_elements(p.states) r (state)
    cross join lateral (select coalesce(r.state ->> 'id', r.state ->> 'name', r.state ->> 'user_name')) k (key)
    where (k.key in (select w.key from wanted w)) is true -- a hashed subplan, however few rows the planner expects
)
select w.position,
       coalesce(c.name, ''),
       case
           when s.state is null or c.deleted_at <= w.at then null
           when w.noun = 'link' then w.data || (s.state - 'headers') -- only events name the channels; headers never change
           when w.noun = 'schedule' then s.state || jsonb_build_object('payload', encode((s.state ->> 'payload')::bytea, 'base64'))
           when w.noun = 'user' then s.state || jsonb_build_object('password', s.state -> 'has_password', 'permissions', array(
               select p.state from saved p
               where (p.base, p.subject, p.key) = (w.base, 'permissions', w.key)
               order by p.state ->> 'channels'))
           else s.state
       end,
       coalesce((s.state ->> 'ttl')::interval, '0')
from wanted w
left join saved s
    on (s.base, s.subject, s.key) = (w.base, w.noun || 's', w.key)
    and (w.noun <> 'point' or s.state @> jsonb_build_object('channel_id', w.channel_id, 'partition', 0))
left join lateral (select * from leat.channels c where c.id = (s.state ->> 'channel_id')::integer offset 0) c on true
where s.state is not null or w.known or leat_core.catalog_known(w.position - 1)`

// fillFromSnapshots finds the previous states of those changes whose previous events retention has dropped.
func fillFromSnapshots(ctx context.Context, db *history.Database, changes []Change) error {
	waiting := map[int64]*Change{}
	for i := range changes {
		if c := &changes[i]; c.lacksPrevious() {
			waiting[int64(c.Position)] = c
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	type saved struct {
		position int64
		state    ObjectState
	}
	found, err := stmt.WithGenericPlan(ctx, db.Pool, func(row pgx.CollectableRow) (s saved, err error) {
		err = row.Scan(&s.position, &s.state.Channel, (*[]byte)(&s.state.Data), &s.state.TTL)
		return s, err
	}, snapshotStatesSQL, slices.Collect(maps.Keys(waiting)))
	for _, s := range found {
		if c := waiting[s.position]; s.state.Data != nil || !c.Alters() {
			c.addOlder(s.state)
			c.hasPrevious = true
		}
	}
	return err
}
