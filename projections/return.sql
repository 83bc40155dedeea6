-- A return takes messages out of an error queue, and copies each into the queue that had forwarded it (forwards.sql). The
-- log records it as a redrive whose message.redriven event has the field returned. Unlike other redrives, it takes ready
-- messages, not dead letters.
--
-- A move is a return to a queue that the operator names. It also takes messages that no queue has forwarded, and its event
-- also has the field moved.
--
-- The broker first plans a page of messages, without locks, and checks the caller's rights on their queues. Then it
-- returns the messages of each queue in a transaction of its own. An error queue is never a FIFO queue.

-- Returns the runs of a standard queue whose first id is in (after, upto], in no order. Among them are the first most.
-- The planner inlines this function.
create function leat_core.runs_between(queue integer, max_priority smallint, after bigint, upto bigint, most integer)
returns table (tid tid, first_id bigint, ids bigint[])
language sql stable as $$
    select r.*
    from generate_series(least(0, 9 - max_priority), 9) k (rank)
    cross join lateral (
        select r.ctid, r.first_id, r.ids from leat.queue_runs r
        where r.channel_id = queue and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id > after and r.first_id <= upto
        order by r.first_id
        limit most
    ) r
    union all
    (select r.ctid, r.first_id, r.ids from leat.queue_runs r
    where r.channel_id = queue and r.state = $DELAYED and r.first_id > 0 and r.first_id > after and r.first_id <= upto
    order by r.first_id
    limit most)
    union all
    select r.ctid, r.first_id, r.ids from leat.queue_runs r
    where r.channel_id = queue and r.state = $IN_FLIGHT and r.first_id > 0 and r.first_id > after and r.first_id <= upto
    union all
    (select r.ctid, r.first_id, r.ids from leat.queue_runs r
    where r.channel_id = queue and r.state = $DEAD and r.first_id > after and r.first_id <= upto
    order by r.first_id
    limit most)
$$;

-- Returns the runs of a standard queue that have some given messages. A run begins shortly before its messages, so only
-- the search for a message that has left the queue reads all earlier runs.
create function leat_core.runs_with(channel leat.channels, wanted int8multirange, out runs tid[])
language plpgsql stable as $$ -- runs under its callers' settings
declare
    distance bigint;
    step     record;
begin
    foreach distance in array array[leat_core.mixed_width(), upper(wanted)] loop
        select array_agg(distinct r.tid) as runs, range_agg(int8range(i.id, i.id, '[]')) as ids into step
        from unnest((select range_agg(int8range(lower(w) - distance, upper(w))) from unnest(wanted) w)) s (span)
        cross join lateral leat_core.runs_between(channel.id, channel.max_priority, lower(s.span) - 1, upper(s.span) - 1, null) r
        cross join lateral unnest(r.ids) i (id)
        where wanted && int8range(r.first_id, r.ids[cardinality(r.ids)], '[]') and wanted @> i.id;
        runs := runs || step.runs;
        wanted := wanted - coalesce(step.ids, '{}');
        exit when wanted = '{}';
    end loop;
end
$$;

-- Plans the return of the given messages up to the id upto, or else of about page messages from the runs
-- that begin in (after, upto]. The result is in the order of the ids. obstacle is null if the message can return, or
-- else the reason why it cannot. run is where the message is now. Each row also has page_end, the value of after for the
-- next page. chosen says whether the filter matches the dead letter, or the message itself and the time of its arrival if
-- no queue has forwarded it. moving plans a move.
--
-- The function reads one snapshot, so call leat_core.hold_queue in an earlier statement: it may wait for a rebuild.
create function leat_core.plan_return(
    queue integer, message_ids bigint[], after bigint, upto bigint, page integer, filter leat.dead_filter default null, moving boolean default false
) returns table (id bigint, run tid, source_id integer, source text, parent bigint, reason text, chosen boolean, obstacle text, page_end bigint)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_generic_plan as $$
#variable_conflict use_column
declare
    channel leat.channels := (select c from leat.channels c where c.id = queue);
    now_    timestamptz := statement_timestamp();
    wanted  int8multirange := (select range_agg(int8range(i, i, '[]')) from unnest(message_ids) i where i <= upto);
    runs    tid[];
    last    bigint;
begin
    if wanted is not null then
        runs := leat_core.runs_with(channel, wanted);
    elsif message_ids is null then
        select array_agg(r.tid), max(r.first_id) into runs, last
        from (
            select r.tid, r.first_id, sum(cardinality(r.ids)) over (order by r.first_id) - cardinality(r.ids) as before
            from leat_core.runs_between(queue, channel.max_priority, after, upto, page) r
        ) r
        where r.before < page;
    end if;
    return query
    with messages as materialized (
        select i.id, r.ctid as run, coalesce(i.key, r.routing_key) as key, case
                when r.state = $DEAD then 'dead'
                when r.state = $IN_FLIGHT then 'in_flight'
                when r.expires_at <= now_ then 'expired'
                when r.state = $DELAYED and r.due_at > now_ then 'delayed'
            end as obstacle
        from leat.queue_runs r
        cross join lateral unnest(r.ids, r.keys) i (id, key)
        where r.ctid = any (runs) and (wanted is null or wanted @> i.id)
    ), forwards as materialized (
        select f.*, row_number() over () as n from leat_core.forwards(queue, array(select m.id from messages m order by 1), queued => true) f
    ), moved as materialized (
        select unnest(leat_core.moving_forwards(array_agg(f.source order by f.n), array_agg(f.parent order by f.n),
            array_agg(f.routed order by f.n), array_agg(f.died_at order by f.n))) as n
        from forwards f
    ), dead_letters as materialized ( -- the forward may have replaced their keys
        select a.id, coalesce(a.key, '') as key
        from leat_core.arrivals(null, array(select distinct f.parent from forwards f where filter.routing_key is not null order by 1), retained => true) a
    ), arrived as materialized (
        select a.id, a.at
        from leat_core.arrivals(queue, array(
            select m.id from messages m where coalesce(filter.died_after, filter.died_before) is not null
            except
            select f.id from forwards f
            order by 1), retained => true) a
    )
    select m.id, m.run, f.source, c.name::text collate "default", f.parent, f.cause ->> 'reason',
        ((filter.routing_key is null or coalesce(d.key, m.key) = filter.routing_key)
            and leat_core.death_matches(f.cause, coalesce(f.died_at, a.at), filter)) is true,
        case
            when f.id is null and not moving then 'not_dead_letter'
            when f.id is not null and v.n is null then 'kept'
            when c.deleted_at is not null and not moving then 'source_gone'
            else m.obstacle
        end, last
    from messages m -- full joins prevent a nested loop plan
    full join (forwards f full join moved v on v.n = f.n full join dead_letters d on d.id = f.parent) on f.id = m.id
    full join arrived a on a.id = m.id
    left join lateral (select c.name, c.deleted_at from leat.channels c where c.id = f.source offset 0) c on true
    order by m.id;
end
$$;

-- Returns messages of a plan to the queue destination, without following its links. That is their source, unless moving.
-- The arrays are columns of the plan. It skips the messages that have changed since, and those whose run or FIFO key
-- another transaction holds. returned has the others, and circuit_open counts those of them that have become dead letters
-- behind an open circuit.
--
-- A forwarded message gets the key and the headers of its dead letter, because the forward may have replaced its routing
-- keys. Only the history of deaths is taken from the copy. AMQP consumers get that history's last target as the message's
-- exchange, so for an AMQP queue it is set back as well.
create function leat_core.return_messages(
    queue integer, destination integer, actor text, message_ids bigint[], runs tid[], parents bigint[], moving boolean default false,
    out returned     bigint[],
    out circuit_open bigint
)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_variable
declare
    channel leat.channels := leat_core.hold_queue(queue);
    target  leat.channels := (select c from leat.channels c where c.id = destination);
    now_    timestamptz := clock_timestamp();
    copies  record;
    w       leat.written;
    stored  int8multirange;
begin
    if moving and target.deleted_at is not null then
        raise exception 'The queue % was deleted.', target.name using errcode = 'LE002';
    end if;
    circuit_open := 0;
    runs := array(
        select r.ctid
        from leat.queue_runs r
        where r.ctid = any (runs)
          and coalesce(r.channel_id = queue and (r.state = $READY or r.state = $DELAYED and r.due_at <= now_), false) -- coalesce keeps the planner off the indexes
          and (r.expires_at <= now_) is not true
        for update skip locked);
    with joined as materialized ( -- full joins prevent a nested loop plan
        select m.id, m.origin, m.rank,
            case when p.parent is null then m.key else a.key end as key,
            case when p.parent is null then m.headers else a.headers end as headers,
            case when p.parent is not null then m.headers -> 'leat-deaths' end as deaths,
            p.id is not null and p.parent is not distinct from a.id as planned
        from (
            select i.id, coalesce(i.origin, i.id) as origin, coalesce(i.key, r.routing_key) as key, r.rank, r.headers
            from leat.queue_runs r
            cross join lateral unnest(r.ids, r.origins, r.keys) i (id, origin, key)
            where r.ctid = any (runs)
        ) m
        full join unnest(message_ids, parents) p (id, parent) on p.id = m.id
        full join leat_core.arrivals(case when not moving then destination end,
            array(select distinct u.id from unnest(parents) u (id) where u.id is not null order by 1), retained => true) a on a.id = p.parent
    )
    select array_agg(m.id) as ids, array_agg(m.origin) as origins, array_agg(m.key) as keys, array_agg(m.headers) as headers,
        array_agg(m.priority) as priorities
    into copies
    from (
        select j.id, j.origin, coalesce(j.key, '') as key, p.priority,
            case when j.deaths is null then j.headers else coalesce(j.headers, '{}') || jsonb_build_object('leat-deaths',
                case when target.amqp is null then j.deaths else jsonb_set(j.deaths, '{0,to}', coalesce(j.headers #> '{leat-deaths,0,to}', 'null')) end)
            end as headers
        from joined j
        cross join lateral leat_core.uncapped_priority(j.rank, channel.max_priority, j.origin) p
        where j.id is not null and j.planned
        order by j.id
    ) m;
    if copies.ids is null then
        return;
    end if;
    w := leat_core.write_messages(destination, false, copies.keys, null, array_fill(actor, array[cardinality(copies.ids)]), copies.headers,
        priorities => copies.priorities, requests => leat_core.series(cardinality(copies.ids)), channels => '{}',
        cause => 'redrive', source => queue, parents => copies.ids, origins => copies.origins);
    select array_agg(m.id), range_agg(int8range(m.id, m.id, '[]')) into returned, stored
    from unnest(copies.ids, w.statuses) m (id, status)
    where coalesce(m.status, 'stored') = 'stored';
    if stored is null then
        return;
    end if;
    perform leat_core.move_runs(now_, 'message.redriven', queue, actor, leat_core.split_runs(runs, stored),
        data => jsonb_strip_nulls(jsonb_build_object('to', target.name, 'returned', true, 'moved', nullif(moving, false))));
    circuit_open := coalesce(cardinality(array_positions(w.dead, true)), 0);
end
$$;
