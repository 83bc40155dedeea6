-- Compares a sample of the queues with the log, in one snapshot and at a bounded cost. The unit is a window of
-- neighbouring message ids, whose messages share most of their events and runs. There are three windows:
--
--   * the newest ids, where a fault of the engine shows first;
--   * from a random event on, which finds messages that the views have lost;
--   * from a random run on, which finds wrong runs even if the backlog is a tiny part of the log.
--
-- All lie in the active partitions, because a later event of an older message could be in any partition. The sample
-- ends with the first difference.
create function leat_core.sample_views(width integer default 500) returns table (message_id bigint, agrees boolean)
language plpgsql stable set search_path = '' set jit = off set enable_seqscan = off set enable_bitmapscan = off
set enable_sort = off set plan_cache_mode = force_generic_plan as $$
declare
    -- The start of the active partitions. leat_core.active_from could be stale here, because its value stays in a
    -- cached plan that does not read the log.
    first        bigint := greatest(1, (select max(c.high) from leat.closed_partitions c), (select b.first_position from leat.log_begin b));
    last         bigint := (select e.position from leat_core.active_events() e order by e.position desc limit 1);
    sample_start bigint := first + floor(random() * (last - first));
    page         bigint := floor(random() * pg_relation_size('leat.queue_runs') / current_setting('block_size')::integer);
    picked       leat.queue_runs;
    part         record;
begin
    perform leat_core.need_views();
    if exists (select from leat.unplaced) then
        return; -- skip the sample while messages wait in leat.unplaced, as just after a rebuild
    end if;
    select r.* into picked
    from leat.queue_runs r
    where r.ctid >= format('(%s,0)', page)::tid and r.ctid < format('(%s,0)', page + 4)::tid and r.first_id >= first
    order by random()
    limit 1;
    for part in
        select w.low, q.id as queue, q.fifo
        from (
            select greatest(first, last - width + 1)
            union
            (select e.position from leat_core.active_events() e where e.position >= sample_start order by e.position limit 1)
            union
            select picked.first_id
        ) w (low)
        cross join lateral ( -- a few of the queues that have events in the window
            select c.id, c.mode = 'fifo' as fifo
            from (
                select e.channel_id from leat_core.active_events() e where e.position >= w.low and e.position < w.low + width
                union
                select picked.channel_id where picked.first_id = w.low
            ) e
            cross join lateral (select * from leat.channels c where c.id = e.channel_id offset 0) c
            where c.kind = 'queue' and c.deleted_at is null
            order by c.id is distinct from picked.channel_id, random()
            limit 10
        ) q
    loop
        for message_id, agrees in select * from leat_core.compare_window(part.queue, part.fifo, part.low, part.low + width, picked) loop
            return next;
            if not agrees then
                return;
            end if;
        end loop;
    end loop;
end
$$;

-- Computes from the log the state of a queue's messages with ids in [low, high), by the rules of leat_core.fold. The
-- state is null for a message that has left. If too many events would have to be searched, it returns a single row
-- without an id.
create function leat_core.fold_window(queue integer, low bigint, high bigint) returns table (
    id bigint, state integer, rank integer, routing_key text, deliveries bigint, delivery bigint, due_at timestamptz
)
language sql stable as $$
    with candidates as materialized (
        select e.position, low <= any (e.message_ids) and high > any (e.message_ids) or e.message_ranges && int8range(low, high) as names
        from (
            select e.position, e.message_ids, e.message_ranges -- events logged soon after their messages arrived (index events_batches)
            from leat_core.active_events() e
            where (e.channel_id, e.position) > (queue, low) and (e.channel_id, e.position) <= (queue, high + 16384)
              and e.message_ids is not null
            union all
            select e.* -- events logged long after their messages arrived (index events_late)
            from (values (0), (4096), (1048576)) w (spread)
            cross join lateral (
                select e.position, e.message_ids, e.message_ranges
                from leat_core.active_events() e
                where e.channel_id = queue and leat_core.spread(e.position, e.message_ids, e.message_ranges) = w.spread
                  and e.message_ids[1] between low - w.spread and high + w.spread
                  and e.message_ids is not null and e.position - high > 16384
                offset 0
            ) e
            union all
            select e.position, e.message_ids, e.message_ranges
            from leat_core.active_events() e
            where e.channel_id = queue and leat_core.spread(e.position, e.message_ids, e.message_ranges) = -1
              and e.message_ids is not null
        ) e
        limit 30000
    ), batches as materialized (
        select e.position, e.kind, e.at, e.due_at, e.priority, e.routing_key, e.data -> 'keys' as keys, e.message_ids, e.message_ranges
        from (select distinct c.position from candidates c where c.names) c
        cross join lateral (select * from leat_core.active_events() e where e.position = c.position offset 0) e
    ), steps as ( -- a row per message and event; only the publish or copy row has a routing key
        select e.position as id, e.position, $DELAYED as state, 0 as attempts, coalesce((e.data ->> 'priority')::integer, e.priority, 0) as priority,
            coalesce(e.routing_key, '') as routing_key, case when e.due_at > e.at then e.due_at end as due_at, null::bigint as delivery
        from leat_core.active_events() e
        where e.position >= low and e.position < high and e.kind = 'message.published' and e.channel_id = queue
        union all
        select i.id, b.position, 1, 0, coalesce(b.priority, 0), coalesce(b.routing_key, b.keys ->> (i.place::integer - 1), ''),
            case when b.due_at > b.at then b.due_at end, null
        from batches b
        cross join lateral unnest(b.message_ids) with ordinality i (id, place)
        where b.kind = 'message.copied' and i.id >= low and i.id < high
        union all
        select i.id, b.position, case when x.state = $READY then $DELAYED else x.state end, x.attempts, b.priority, null, b.due_at,
            case when b.kind = 'message.delivered' then b.position end
        from batches b
        join leat.effects x on x.kind = b.kind
        cross join lateral (
            select unnest(b.message_ids)
            union all
            select generate_series(lower(r), upper(r) - 1) from unnest(b.message_ranges * int8multirange(int8range(low, high))) r
        ) i (id)
        where i.id >= low and i.id < high
    )
    select s.id, (array_agg(s.state order by s.position desc))[1],
        9 - (array_agg(s.priority order by s.position desc) filter (where s.priority is not null))[1], min(s.routing_key),
        coalesce(sum(s.attempts) filter (where s.position > s.recovered), 0), max(s.delivery), (array_agg(s.due_at order by s.position desc))[1]
    from (select s.*, coalesce(max(s.position) filter (where s.attempts is null) over (partition by s.id), 0) as recovered from steps s) s
    where (select count(*) from candidates) < 30000
    group by s.id
    union all
    select null, null, null, null, null, null, null where (select count(*) from candidates) = 30000
$$;

-- Compares a queue's messages with ids in [low, high) against the log: their states, priorities, routing keys,
-- attempts, deliveries and deadlines, and whether their FIFO keys have rows in leat.lanes. The argument picked is a
-- sampled run to include even if the search would not find it.
--
-- Runs are indexed only by their first id, so this searches those that begin in the id range or shortly before it. Runs
-- can overlap, so a missing message may still be in an earlier one. Only then does it scan all runs.
create function leat_core.compare_window(queue integer, is_fifo boolean, low bigint, high bigint, picked leat.queue_runs)
returns table (message_id bigint, agrees boolean)
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return query
    with logged as materialized (
        select * from leat_core.fold_window(queue, low, high)
    ), near as materialized (
        select i.id, r.state, r.rank, coalesce(r.routing_key, i.key) as routing_key, r.deliveries, r.delivery, r.due_at
        from (
            select r.*
            from (values (low - 500, high, null), (1, low - 500, 3)) w (low, high, most)
            cross join lateral (
                select r.*
                from (select distinct l.rank, case when is_fifo then l.routing_key end as routing_key from logged l) k
                cross join lateral (
                    (select r.* from leat.queue_runs r
                    where not is_fifo and r.channel_id = queue and r.state = $READY and not r.fifo and r.rank = k.rank::smallint
                      and r.first_id >= w.low and r.first_id < w.high
                    order by r.first_id desc limit w.most)
                    union all
                    (select r.* from leat.queue_runs r
                    where is_fifo and r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0
                      and r.routing_key = k.routing_key and r.rank = k.rank::smallint and r.first_id >= w.low and r.first_id < w.high
                    order by r.first_id desc limit w.most)
                ) r
                union all
                (select r.* from leat.queue_runs r
                where not is_fifo and r.channel_id = queue and r.state = $DELAYED and r.first_id > 0 and r.first_id >= w.low and r.first_id < w.high
                order by r.first_id desc limit w.most)
                union all
                (select r.* from leat.queue_runs r
                where r.channel_id = queue and r.state = $DEAD and r.first_id >= w.low and r.first_id < w.high
                order by r.first_id desc limit w.most)
            ) r
            union all
            select r.*
            from (select distinct l.delivery from logged l where l.delivery is not null) l
            cross join lateral (select r.* from leat.queue_runs r where r.state = $IN_FLIGHT and r.delivery = l.delivery offset 0) r
        ) r
        cross join lateral unnest(r.ids, r.keys) i (id, key)
        where r.channel_id = queue and r.ids[cardinality(r.ids)] >= low and i.id >= low and i.id < high
    ), lost as materialized (
        select l.id from logged l where l.state is not null
        except
        select n.id from near n
    ), live as (
        select n.* from near n where not exists (select from lost)
        union all
        select i.id, r.state, r.rank, coalesce(r.routing_key, i.key), r.deliveries, r.delivery, r.due_at
        from leat_core.runs_overlapping(queue, low, high) r
        cross join lateral unnest(r.ids, r.keys) i (id, key)
        where exists (select from lost) and i.id >= low and i.id < high
    ), compared as (
        select coalesce(l.id, v.id) as id, l.state, l.routing_key,
            (l.state is null and v.id is null) or (l.state, l.rank, l.routing_key, l.deliveries, case when l.state = $IN_FLIGHT then l.delivery end, l.due_at)
                is not distinct from
                (greatest(v.state, $DELAYED), v.rank, coalesce(v.routing_key, ''), v.deliveries, case when v.state = $IN_FLIGHT then v.delivery end, v.due_at)
                and count(*) over (partition by coalesce(l.id, v.id)) = 1 as same
        from logged l
        full join live v on v.id = l.id
    )
    select c.id, c.same and (not is_fifo or c.state is null or c.state = $DEAD or coalesce((
        select true from leat.lanes n where n.channel_id = queue and n.routing_key = c.routing_key and n.state <> $LANE_GONE
        order by n.turn desc limit 1), false))
    from compared c
    where not exists (select from logged l where l.id is null)
    union all
    select i.id, false
    from unnest(picked.ids) i (id)
    where picked.channel_id = queue and i.id >= low and i.id < high
      and not exists (select from logged l where l.id is null or (l.id = i.id and l.state = greatest(picked.state, $DELAYED)));
end
$$;

-- Returns the runs of a queue that may have ids in [low, high). It scans all of leat.queue_runs.
create function leat_core.runs_overlapping(queue integer, low bigint, high bigint) returns setof leat.queue_runs
language sql stable set enable_seqscan = on as $$
    select r.* from leat.queue_runs r where r.channel_id = queue and r.first_id < high and r.ids[cardinality(r.ids)] >= low
$$;
