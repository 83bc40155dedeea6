-- A point with holdKeys holds a routing key while its FIFO parking queue has a message of that key: a waiting one, one in flight,
-- or a dead letter that is not skipped. There is no other state. Each function is one statement, because a message that changes
-- its state between two snapshots could be missed in both.

-- Returns what a queue has in flight. With a range instead of an equality, only the index runs_leased has this order, so the plan
-- cannot fall back on the leases of all queues.
create function leat_core.leased_copies(queue integer) returns table (routing_key text, headers jsonb)
language sql stable as $$
    select r.routing_key, r.headers from leat.queue_runs r
    where r.channel_id between queue and queue and r.state = $IN_FLIGHT and r.first_id > 0
    order by r.channel_id, r.delivery
    offset 0
$$;

-- Returns the keys that a queue holds. The cost follows the keys, and not their messages.
create function leat_core.held_keys(queue integer) returns setof text
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set plan_cache_mode = force_generic_plan as $$
begin
    return query
    with recursive waiting (key) as (
        select ''
        union all
        select (
            select r.routing_key from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key > w.key
            order by r.routing_key
            limit 1)
        from waiting w
        where w.key is not null
    )
    select distinct k.key
    from (
        select w.key from waiting w
        union all
        select r.routing_key from leat_core.leased_copies(queue) r
        union all
        select c.routing_key from leat.circuits c cross join lateral (select from leat_core.runs_behind(c) limit 1) d where c.channel_id = queue
        union all
        select u.routing_key from leat.unplaced u where u.channel_id = queue
    ) k
    where k.key <> '';
end
$$;

-- Reports whether a queue holds back the message of a key at an offset, or with a null offset, whether it holds the key at all.
-- A point that has gone back for a restored read model passes messages from before the first parked one. The read model may
-- have them already, which only its projector can tell, so they are not held.
create function leat_core.holds_back(queue integer, key text, place bigint) returns boolean
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set plan_cache_mode = force_generic_plan as $$
begin
    return exists (
        select
        from (
            select r.headers from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key = key
            union all
            select r.headers from leat_core.leased_copies(queue) r where r.routing_key = key
            union all
            select r.headers
            from leat.circuits c
            join leat.queue_runs r on r.channel_id = c.channel_id and r.routing_key = c.routing_key and r.state = $DEAD and r.fifo
            where c.channel_id = queue and c.routing_key = key and leat_core.dead_kind(r, c) <> 'skipped'
            union all
            select u.headers from leat.unplaced u where u.channel_id = queue and u.routing_key = key
        ) r
        where (leat_core.parked_offset(r.headers) > place) is not true);
end
$$;

create function leat_core.count_held_keys(p leat.points) returns integer
language plpgsql stable set search_path = '' as $$
begin
    return (select count(*) from leat_core.held_keys(leat_core.parking_queue(p)) where leat_core.holds_keys(p));
end
$$;

-- Returns the lowest offset below a bound whose parked copy was acked after a position, or null. It examines 1,000 acks.
create function leat_core.first_repaired(p leat.points, after bigint, below bigint) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$ -- locks no earlier partition of the log
declare
    queue integer := leat_core.parking_queue(p);
begin
    if queue is null then
        return null;
    end if;
    return (
        select min(leat_core.parked_offset(a.headers))
        from leat_core.arrivals(queue, array(
            select distinct unnest(e.message_ids)
            from (
                select e.message_ids from leat.events e
                where e.channel_id = queue and e.position > after and e.message_ids is not null and e.kind = 'message.acked'
                order by e.position
                limit 1000
            ) e
            order by 1)) a
        where leat_core.parked_offset(a.headers) < below and a.headers -> 'leat-parked' ->> 'point' = p.name);
end
$$;
