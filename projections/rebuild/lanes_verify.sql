-- A claim finds the messages of a FIFO key through its lane. So a key stops for good if it has no lane, or if the lane's
-- head is above a waiting message. These functions find such keys, and repair those that release 1.8.0 has left behind.

-- Compares leat.lanes with the queued messages and the probes of half-open circuits.
create function leat_core.verify_lanes() returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' as $$
    select 0::bigint, channel_id,
        case when r.in_flight is not null then
            jsonb_build_object('table', 'lanes', 'routing_key', routing_key, 'in_flight', r.in_flight, 'head_id', r.head) end,
        case when l.in_flight is not null then
            jsonb_build_object('table', 'lanes', 'routing_key', routing_key, 'in_flight', l.in_flight, 'head_id', l.head_id, 'state', l.state) end
    from (
        select k.channel_id, k.routing_key, sum(k.in_flight) as in_flight, min(k.waiting) as head
        from (
            select r.channel_id, r.routing_key, case when r.state = $IN_FLIGHT then cardinality(r.ids) else 0 end as in_flight,
                case when r.state <= $DELAYED then r.first_id end as waiting
            from leat.queue_runs r
            where r.fifo and r.state <= $IN_FLIGHT
            union all
            select c.channel_id, c.routing_key, 0, null from leat.circuits c where c.state = 'half_open'
        ) k
        group by 1, 2
    ) r
    full join (select l.* from leat.lanes l where l.state <> $LANE_GONE) l using (channel_id, routing_key)
    where l.in_flight is distinct from coalesce(r.in_flight, 0) or (l.state = $LANE_IN_FLIGHT and l.in_flight = 0)
       or leat_core.head_hides(l.head_id, r.head) and not exists ( -- the sweeper holds late arrivals without the lane's head
            select from leat.circuits c where c.channel_id = l.channel_id and c.routing_key = l.routing_key and c.late_arrivals)
$$;

-- Reports whether the head of a lane keeps claims from finding a waiting message. A parked lane hides nothing.
create function leat_core.head_hides(head bigint, waiting bigint) returns boolean
language sql immutable as $$
    select head > waiting and head < 9223372036854775807
$$;

-- Checks the next page of keys of one queue in leat.lane_checks, and repairs their lanes. Returns that queue, or null if
-- another transaction is in the way, so that a later sweep has to try again.
create function leat_core.mend_lanes(now_ timestamptz, page integer, scope int4multirange default null) returns integer
language plpgsql as $$ -- runs under its callers' settings
declare
    todo    leat.lane_checks;
    keys    text[];
    broken  text[];
    waiting bigint[]; -- the first waiting message of each broken key
begin
    select t.* into todo from leat.lane_checks t where leat_core.in_scope(t.channel_id, scope) order by t.channel_id limit 1 for update skip locked;
    if not found or not pg_try_advisory_xact_lock_shared(leat_core.lock_class('channel'), todo.channel_id) then
        return null;
    end if;
    keys := array(
        with recursive queued (key) as ( -- one index lookup for each key, however many messages it has
            select todo.next_key
            union all
            select n.routing_key
            from queued q
            cross join lateral (
                select r.routing_key from leat.queue_runs r
                where r.channel_id = todo.channel_id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key > q.key
                order by r.routing_key
                limit 1
            ) n
        )
        (select q.key from queued q limit page + 1)
        union
        (select c.routing_key from leat.circuits c
         where c.channel_id = todo.channel_id and c.state <> 'closed' and c.routing_key > todo.next_key
         order by c.routing_key
         limit page)
        order by 1);
    select array_agg(k.key), array_agg(r.first_id) into broken, waiting
    from unnest(keys[:page]) k (key)
    left join lateral (select r.first_id from leat_core.lane_runs(todo.channel_id, k.key, 0) r limit 1) r on true
    left join lateral (select c.state from leat.circuits c where c.channel_id = todo.channel_id and c.routing_key = k.key limit 1) c on true
    left join lateral (
        select l.state, l.head_id from leat.lanes l where l.channel_id = todo.channel_id and l.routing_key = k.key order by l.turn desc limit 1
    ) l on true
    where (r.first_id is not null or c.state = 'half_open')
      and (coalesce(l.state, $LANE_GONE) = $LANE_GONE or leat_core.head_hides(l.head_id, r.first_id));
    if broken is not null then
        if cardinality(leat_core.hold_lanes(todo.channel_id, broken)) < cardinality(broken) then
            return null;
        end if;
        perform leat_core.free_lanes(now_, array[todo.channel_id], broken, heads => waiting);
    end if;
    if cardinality(keys) > page then
        update leat.lane_checks t set next_key = keys[page + 1] where t.channel_id = todo.channel_id;
    else
        delete from leat.lane_checks t where t.channel_id = todo.channel_id;
    end if;
    return todo.channel_id;
end
$$;
