-- Empties the queue views and fills them from the log. Returns how many messages they have then.
-- Meanwhile polls and settlements fail with LE001. Publishes go on, and their messages enter the
-- views afterwards.
--
-- One statement reads the log and clears leat.unplaced, with the same snapshot. So the statement
-- finds a publish in the log, or the publish stays in leat.unplaced for later.
create function leat_core.rebuild_views() returns bigint
language plpgsql set search_path = '' set work_mem = '4MB' as $$
declare
    held   bigint;
    by_key integer[];
begin
    perform leat_core.need_read_committed('A rebuild');
    perform pg_advisory_xact_lock(leat_core.lock_class('views'), 1);
    perform setval('leat.rebuild_seq', 1, false);
    delete from leat.queue_runs;
    delete from leat.lanes;
    delete from leat.wide_runs;
    delete from leat.queue_floors; -- reset the scan start points: they rely on queue_runs.returned, which a rebuild loses
    by_key := array(select c.id from leat.channels c where c.key_concurrency > 0 and c.deleted_at is null);
    with placed as (
        delete from leat.unplaced
    ), keyed as ( -- adds the key that all messages in a run must share; null: keys may be mixed
        select f.*, case when f.fifo or f.state = $DEAD or f.channel_id = any (by_key) then f.routing_key end as own_key
        from leat_core.fold(count => true) f
    ), folded as (
        -- An island is a sequence of neighbouring messages that can share a run: of a FIFO key, or of a priority in a
        -- standard queue. Each run comes from one island, so that the runs never overlap.
        select f.*, sum(b.bytes) over w - b.bytes as before,
            (f.own_key, f.state, f.deliveries, f.delivery, f.due_at, f.expires_at, f.owner, f.cause, f.died_at, f.headers, f.mark, f.backoff,
                    f.origin is null)
                is distinct from (lag(f.own_key) over w, lag(f.state) over w, lag(f.deliveries) over w, lag(f.delivery) over w, lag(f.due_at) over w,
                    lag(f.expires_at) over w, lag(f.owner) over w, lag(f.cause) over w, lag(f.died_at) over w,
                    lag(f.headers) over w, lag(f.mark) over w, lag(f.backoff) over w, lag(f.origin) over w is null)
                -- leat_core.has_unfinished_message looks these up by first_id.
                or f.id in (select s.regular_message_id from leat.schedules s where s.regular_message_id is not null) as begins
        from keyed f
        cross join lateral (
            select case when f.origin is null then 8 else 16 end
                + case when f.own_key is null and f.routing_key <> '' then 4 + octet_length(f.routing_key) else 0 end
        ) b (bytes)
        window w as (partition by f.channel_id, case when f.fifo or f.state = $DEAD then f.routing_key end, f.rank order by f.id rows unbounded preceding)
    ), numbered as (
        select f.*, max(case when f.begins then f.before end) over w as island
        from folded f
        window w as (partition by f.channel_id, case when f.fifo or f.state = $DEAD then f.routing_key end, f.rank order by f.id rows unbounded preceding)
    ), filled as (
        -- All messages grouped into one row have the same values in these columns, so min() merely picks that value.
        insert into leat.queue_runs (channel_id, routing_key, keys, rank, fifo, state, deliveries, delivery, due_at, expires_at,
            owner, cause, died_at, first_id, ids, origins, headers, mark, returned)
        select n.channel_id,
            case when min(n.routing_key collate "C") = max(n.routing_key collate "C") then min(n.routing_key collate "C") end,
            case when min(n.routing_key collate "C") <> max(n.routing_key collate "C") then array_agg(n.routing_key order by n.id) end,
            n.rank, bool_and(n.fifo),
            -- A message that has become due meanwhile is ready at once, without a sweep.
            case when min(n.state) = $DELAYED and min(n.due_at) <= clock_timestamp() and not bool_and(n.fifo) then $READY else min(n.state) end,
            min(n.deliveries), min(n.delivery), min(n.due_at), min(n.expires_at), min(n.owner), (array_agg(n.cause))[1], min(n.died_at),
            min(n.id), array_agg(n.id order by n.id),
            case when bool_or(n.origin is not null) then array_agg(coalesce(n.origin, n.id) order by n.id) end,
            (array_agg(n.headers))[1], min(n.mark),
            -- This reads the clock after the state has, so no ready run gets the mark.
            case when bool_and(n.backoff) and min(n.due_at) > clock_timestamp() then leat_core.backoff_mark(min(n.id)) end
        from numbered n
        group by n.channel_id, n.own_key, n.rank, n.state = $DEAD, n.island, (n.before - n.island) / 1600, -- put as many messages into each row as a publish would
            case when n.own_key is null then n.id / leat_core.mixed_width() end
        returning cardinality(ids) as size
    )
    select coalesce(sum(f.size), 0) into held from filled f;

    insert into leat.lanes (channel_id, routing_key, head_id, in_flight, state, due_at)
    select l.channel_id, l.routing_key, l.head_id, l.in_flight,
        case when l.in_flight > 0 then $LANE_IN_FLIGHT when l.head_due > clock_timestamp() then $LANE_WAITING else $LANE_READY end,
        case when l.in_flight = 0 and l.head_due > clock_timestamp() then l.head_due end
    from (
        select r.channel_id, r.routing_key, min(r.first_id) as head_id,
            coalesce(sum(cardinality(r.ids)) filter (where r.state = $IN_FLIGHT), 0) as in_flight,
            (array_agg(case when r.state = $DELAYED then r.due_at end order by r.first_id) filter (where r.state <= $DELAYED))[1] as head_due
        from leat.queue_runs r
        where r.fifo and r.state <= $IN_FLIGHT
        group by r.channel_id, r.routing_key
    ) l;

    perform leat_core.rebuild_circuits();
    perform leat_core.mend_sizes();
    insert into leat.views_alive default values on conflict do nothing;
    return held;
end
$$;

-- Empties the queue views. leat_core.rebuild_views has to fill them again. Call this function through
-- eventstore.Exclusive.
--
-- It uses TRUNCATE because, unlike DELETE, that waits for every open transaction that has read leat.views_alive and so
-- may still write to the views. TRUNCATE needs the owner's privileges, hence security definer.
create function leat_core.lose_views() returns void
language plpgsql security definer set search_path = '' as $$
begin
    truncate leat.views_alive, leat.queue_runs, leat.lanes, leat.queue_sizes;
end
$$;

-- Compares the log with the live views in one snapshot. Returns the messages and the circuits
-- that differ. Without use_checkpoint, also returns the streams, points and republishes that
-- differ.
create function leat_core.verify_views(use_checkpoint boolean default false) returns table (
    message_id bigint,
    channel_id integer,
    log        jsonb,
    view       jsonb
)
language plpgsql set search_path = '' set work_mem = '4MB' as $$
begin
    perform leat_core.need_views();
    return query
    with folded as (
        select f.id, f.channel_id, ('{waiting,waiting,in_flight,dead}'::text[])[f.state + 1] as state, 9 - f.rank as priority,
            f.routing_key as "routingKey", f.deliveries as attempts, f.delivery, f.due_at as "dueAt", f.expires_at as "expiresAt",
            f.owner, f.cause, f.died_at as "diedAt", coalesce(f.origin, f.id) as origin, f.headers, f.mark
        from leat_core.fold(use_checkpoint) f
        where not exists (select from leat.unplaced u where f.id = any (u.ids))
    ), live as (
        select i.id, r.channel_id, ('{waiting,waiting,in_flight,dead}'::text[])[r.state + 1] as state, 9 - r.rank as priority,
            coalesce(r.routing_key, i.key) as "routingKey", r.deliveries as attempts, r.delivery, r.due_at as "dueAt", r.expires_at as "expiresAt",
            r.owner, r.cause, r.died_at as "diedAt", coalesce(i.origin, i.id) as origin, r.headers, r.mark
        from leat.queue_runs r
        cross join lateral unnest(r.ids, r.origins, r.keys) i (id, origin, key)
    )
    select coalesce(f.id, l.id), coalesce(f.channel_id, l.channel_id), to_jsonb(f) - 'id' - 'channel_id', to_jsonb(l) - 'id' - 'channel_id'
    from folded f
    full join live l on l.id = f.id
    where f is distinct from l
    union all
    select coalesce(f.message_id, c.message_id, 0), coalesce(f.channel_id, c.channel_id),
        case when f.channel_id is not null then
            jsonb_build_object('circuit', f.routing_key, 'state', f.state, 'messageId', f.message_id, 'probeAt', f.probe_at) end,
        case when c.channel_id is not null then
            jsonb_build_object('circuit', c.routing_key, 'state', c.state, 'messageId', c.message_id, 'probeAt', c.probe_at) end
    from leat_core.fold_circuits() f
    full join (select c.* from leat.circuits c where c.state <> 'closed') c
        on c.channel_id = f.channel_id and c.routing_key = f.routing_key
    where f.channel_id is null or c.channel_id is null
       -- The state closing has no event, so it cannot be compared with the log.
       or (c.state <> 'closing' and (f.state, f.message_id, f.probe_at) is distinct from (c.state, c.message_id, c.probe_at))
    union all
    select 0, w.channel_id, jsonb_build_object('waiting', w.messages, 'waitingBytes', w.bytes, 'firstBackoff', w.first_backoff),
        jsonb_build_object('waiting', w.noted_messages, 'waitingBytes', w.noted_bytes, 'firstBackoff', w.noted_first_backoff)
    from leat_core.wrong_sizes() w
    union all
    select s.* from leat_core.verify_streams() s where not use_checkpoint
    union all -- the views still reflect partitions that were dropped by hand, so they cannot be compared there
    select 0, 0, jsonb_build_object('goneFrom', g.low, 'goneTo', g.high), null from leat_core.gaps() g where g.restored is null;
end
$$;

-- Copies the queue views to a checkpoint, where a rebuild can start. Returns the position of the
-- checkpoint. Returns null if the function makes none, for example because the log has grown too
-- little since the last one.
create function leat_core.checkpoint(least_growth bigint default 100000) returns bigint
language plpgsql set search_path = '' set plan_cache_mode = force_custom_plan as $$
declare
    settled         bigint;
    last_assigned   bigint;
    held            bigint;
    last_checkpoint bigint;
begin
    perform leat_core.need_read_committed('A checkpoint');
    perform leat_core.need_views();
    if not pg_try_advisory_xact_lock(leat_core.lock_class('checkpoint'), 1) then
        return null;
    end if;
    settled := leat_core.settled_position();
    select s.last_value into last_assigned from leat.position_seq s;
    select coalesce(max(c.position), 0) into last_checkpoint from leat.checkpoints c;
    select coalesce(sum(cardinality(r.ids)), 0) into held from leat.queue_runs r;
    -- Skip the checkpoint if the log has grown too little, or if a long-open writer would make the list of included
    -- events too long. A later call makes it then.
    if settled - last_checkpoint < greatest(least_growth, held / 2, 1) or last_assigned - settled > 100000 then
        return null;
    end if;
    -- Skip the checkpoint if any messages still wait in leat.unplaced, because the views lack them. This is checked in
    -- the same statement that copies the views, because an open publish may commit at any moment.
    with made as (
        insert into leat.checkpoints (position, included)
        select settled, coalesce(array_agg(e.position), '{}') from leat.events e where e.position > settled
        having not exists (select from leat.unplaced)
        returning position
    )
    insert into leat.checkpoint_runs (checkpoint, channel_id, state, rank, routing_key, deliveries, delivery, due_at,
        expires_at, owner, cause, died_at, ids, origins, headers, keys, mark, backoff)
    select m.position, r.channel_id, r.state, r.rank, r.routing_key, r.deliveries, r.delivery, r.due_at, r.expires_at, r.owner,
        r.cause, r.died_at, r.ids, r.origins, r.headers, r.keys, r.mark, leat_core.marks_backoff(r.returned)
    from made m, leat.queue_runs r;
    if not exists (select from leat.checkpoints c where c.position = settled) then
        return null;
    end if;
    delete from leat.checkpoints c where c.position < settled;
    delete from leat.checkpoint_runs r where r.checkpoint < settled;
    return settled;
end
$$;

-- Drops the checkpoint if it differs from the log. A checkpoint is a copy of the views, so a rebuild would restore any
-- corruption in it. It is kept if partitions were dropped by hand, because it may then be the only record of some messages.
create function leat_core.drop_wrong_checkpoint() returns void
language plpgsql set search_path = '' set work_mem = '4MB' as $$
begin
    if not exists (select from leat.checkpoints) or exists (select from leat_core.gaps() g where g.restored is null) then
        return;
    end if;
    perform from unnest('{true,false}'::boolean[]) u (checkpoint)
    cross join lateral leat_core.fold(u.checkpoint) f
    group by f.id, f.channel_id, greatest(f.state, $DELAYED), f.rank, f.routing_key, f.deliveries, f.delivery, f.due_at, f.expires_at, f.owner,
        f.cause, f.died_at, coalesce(f.origin, f.id), f.headers, f.mark
    having sum(case when u.checkpoint then 1 else -1 end) <> 0
    limit 1;
    if found then
        with dropped as (delete from leat.checkpoints) delete from leat.checkpoint_runs;
    end if;
end
$$;
