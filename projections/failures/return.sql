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

-- Plans the return of the given messages up to the id upto, or else of about page messages from the runs that begin in (after, upto]. With
-- a target, it plans their move to that queue. The result is in the order of the ids.
--
--   run       where the message is now
--   source    the queue that has forwarded it. In a move, that is failed_in instead if the move undoes a forward of that queue
--   parent    the dead letter whose key and headers it gets back
--   chosen    whether the filter matches that key and the death in source, or the time of its arrival if no queue has forwarded it
--   obstacle  why the message cannot return; null if it can
--   keeper    with the obstacle kept: the queue that has kept it
--   page_end  the value of after for the next page
--
-- The function reads one snapshot, so call leat_core.hold_queue in an earlier statement: it may wait for a rebuild.
create function leat_core.plan_return(
    queue integer, message_ids bigint[], after bigint, upto bigint, page integer, filter leat.dead_filter default null, target text default null,
    failed_in text default null
) returns table (id bigint, run tid, source_id integer, source text, parent bigint, reason text, chosen boolean, obstacle text, keeper text, page_end bigint)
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
    ), forwards as materialized ( -- one for each message
        select distinct on (f.id) f.id, f.source, f.name, f.gone, f.died_at, f.cause, f.own or f.name = failed_in as describes,
            min(f.parent) filter (where f.step = f.depth) over w as parent, (array_agg(f.name) filter (where f.kept) over w)[1] as keeper
        from leat_core.forwards_to_undo(queue, array(select m.id from messages m order by 1), target, waiting => true) f
        where f.step <= f.depth
        window w as (partition by f.id order by f.step rows between unbounded preceding and unbounded following)
        order by f.id, (f.name = failed_in) is true desc, f.own desc, f.step
    ), failures as materialized (
        select * from forwards f where f.describes
    ), dead_letters as materialized ( -- the forwards may have replaced their keys
        select a.id, coalesce(a.key, '') as key
        from leat_core.arrivals(null, array(select distinct f.parent from forwards f where filter.routing_key is not null order by 1), retained => true) a
    ), arrived as materialized (
        select a.id, a.at
        from leat_core.arrivals(queue, array(
            select m.id from messages m where coalesce(filter.died_after, filter.died_before) is not null
            except
            select f.id from failures f
            order by 1), retained => true) a
    )
    select m.id, m.run, f.source, f.name, u.parent, f.cause ->> 'reason',
        ((filter.routing_key is null or coalesce(d.key, m.key) = filter.routing_key)
            and leat_core.death_matches(f.cause, coalesce(f.died_at, a.at), filter)) is true,
        case
            when f.id is null and target is null then 'not_dead_letter'
            when u.keeper is not null then 'kept'
            when f.gone and target is null then 'source_gone'
            else m.obstacle
        end, u.keeper, last
    from messages m -- full joins prevent a nested loop plan
    full join (forwards u full join dead_letters d on d.id = u.parent) on u.id = m.id
    full join failures f on f.id = m.id
    full join arrived a on a.id = m.id
    order by m.id;
end
$$;

-- Returns messages of a plan to the queue destination, without following its links. That is their source, unless moving.
-- The arrays are columns of the plan. It skips the messages that have changed since, and those whose run, FIFO key or destination
-- another transaction holds. no_room has those that do not fit (room.sql), and returned the others. circuit_open counts those of
-- them that have become dead letters behind an open circuit.
create function leat_core.return_messages(
    queue integer, destination integer, actor text, message_ids bigint[], runs tid[], parents bigint[], moving boolean default false,
    out returned     bigint[],
    out no_room      bigint[],
    out circuit_open bigint
)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_variable
declare
    channel leat.channels := leat_core.hold_queue(queue);
    target  leat.channels := (select c from leat.channels c where c.id = destination);
    now_    timestamptz := clock_timestamp();
    outcome record;
begin
    if moving and target.deleted_at is not null then
        raise exception 'The queue % was deleted.', target.name using errcode = 'LE002';
    end if;
    runs := array(
        select r.ctid
        from leat.queue_runs r
        where r.ctid = any (runs)
          and coalesce(r.channel_id = queue and (r.state = $READY or r.state = $DELAYED and r.due_at <= now_), false) -- coalesce keeps the planner off the indexes
          and (r.expires_at <= now_) is not true
        for update skip locked);
    outcome := leat_core.send_back(channel, target, now_, actor, runs, message_ids, parents, follow_links => false,
        data => jsonb_strip_nulls(jsonb_build_object('returned', true, 'moved', nullif(moving, false))));
    returned := array(select i from unnest(message_ids) i where outcome.sent @> i);
    no_room := array(select i from unnest(message_ids) i where outcome.no_room @> i);
    circuit_open := outcome.circuit_open;
end
$$;
