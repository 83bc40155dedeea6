-- Returns the waiting runs of a FIFO key in order, starting at the message id head. due_at is that of a delayed run.
-- The planner inlines this function.
create function leat_core.lane_runs(queue integer, key text, head bigint)
returns table (tid tid, first_id bigint, size integer, ids bigint[], due_at timestamptz, expires_at timestamptz)
language sql stable as $$
    select r.ctid, r.first_id, cardinality(r.ids), r.ids, case when r.state = $DELAYED then r.due_at end, r.expires_at
    from leat.queue_runs r
    where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key = key and r.rank = 9
      and r.first_id >= case when head = 9223372036854775807 then 0 else head end
    order by r.first_id
$$;

-- Updates the lanes of FIFO keys after their messages have changed state. Per key, the counts array has the number of
-- messages no longer in flight, and the heads array the lowest requeued id; null means none. The channels array has one
-- element per key, or one for all keys.
--
-- A lane with nothing in flight gets a new head: its next waiting message, or else its circuit's probe,
-- which a claim will recover. An empty lane is marked for the sweeper to delete. The caller has locked the lanes.
-- Returns whether any of them is now ready for a claim.
--
-- The statement looks up rows with LATERAL and LIMIT, and updates them by ctid. With a join, the planner could start
-- from the wrong table and scan all of leat.lanes or leat.queue_runs.
create function leat_core.free_lanes(
    now_     timestamptz,
    channels integer[],
    keys     text[],
    counts   integer[] default null,
    heads    bigint[] default null,
    out ready boolean
)
language plpgsql as $$ -- runs under its callers' settings
declare
    seen     record;
    can_lock boolean := leat_core.room_for_locks(least(coalesce(cardinality(keys), 0), case when channels[1] = all (channels) then 1024 end));
begin
    -- Mark an empty lane for deletion only if no publish can be adding to it: this transaction must get its append
    -- lock, and the next statement must still find it empty. Otherwise it is kept, and ordered after the other lanes.
    -- It is always kept at isolation levels above read committed, where the next statement cannot see new messages.
    select array_agg(l.tid) as lanes, array_agg(l.head_id) as heads, array_agg(l.in_flight) as in_flight,
        array_agg(case
            when l.in_flight = 0 and current_setting('transaction_isolation') = 'read committed'
                and (select r.first_id from leat_core.lane_runs(x.channel, x.key, l.head_id) r limit 1) is null
            then leat_core.try_append_lock(leat_core.append_lock(x.channel, x.key), can_lock) end) as locked
    into seen
    from (
        select coalesce(u.channel, channels[1]) as channel, u.key, coalesce(sum(u.count), 0) as count, min(u.head) as head
        from (select unnest(channels) as channel, unnest(keys) as key, unnest(counts) as count, unnest(heads) as head) u
        group by 1, 2
    ) x
    cross join lateral (
        select l.ctid as tid, l.state, l.in_flight - x.count as in_flight,
            case when l.head_id = 9223372036854775807 then l.head_id else least(l.head_id, x.head) end as head_id
        from leat.lanes l
        where l.channel_id = x.channel and l.routing_key = x.key
        order by l.turn desc
        limit 1
    ) l
    where l.state <> $LANE_GONE;

    with changed as (
        update leat.lanes l
        set turn = default, in_flight = s.in_flight, (state, due_at, head_id, returned) = (
            select case when s.in_flight > 0 then $LANE_IN_FLIGHT when h.first_id is null and s.locked then $LANE_GONE when h.until is not null then $LANE_WAITING else $LANE_READY end,
                case when h.first_id is null and s.locked then now_ + interval '1 minute' else h.until end,
                case when s.in_flight > 0 then s.head else coalesce(h.first_id, 9223372036854775807) end,
                case when h.first_id is not null and h.until is null then (select leat_core.return_position()) end
            from (select) one
            left join (
                -- Do not wait for the delay of an expired message: the next claim settles it and moves on. If the key
                -- has corrections, the claim finds out what to wait for.
                (select r.first_id, case
                    when coalesce(r.due_at > now_, false) and coalesce(r.expires_at > now_, true) and not leat_core.has_corrections(l.channel_id, l.routing_key)
                    then r.due_at end as until
                from leat_core.lane_runs(l.channel_id, l.routing_key, s.head) r
                where s.in_flight <= 0
                limit 1)
                union all
                select c.message_id, null
                from leat.circuits c
                where c.channel_id = l.channel_id and c.routing_key = l.routing_key and c.state = 'half_open' and s.in_flight <= 0
                limit 1
            ) h on true)
        from (select unnest(seen.lanes) as tid, unnest(seen.heads) as head, unnest(seen.in_flight) as in_flight, unnest(seen.locked) as locked) s
        where l.ctid = s.tid
        returning l.state
    )
    select exists (select from changed c where c.state <= $LANE_WAITING) into ready;
end
$$;

-- Locks the lanes of messages in flight, in one order for all transactions. The caller locks the rows of the messages
-- in leat.queue_runs only after this.
create function leat_core.lock_lanes(deliveries bigint[], message_ids bigint[]) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    perform from (
        select distinct r.channel_id, r.routing_key
        from leat.queue_runs r
        where r.delivery = any (lock_lanes.deliveries) and r.state = $IN_FLIGHT and r.fifo
          -- For many messages, it is cheaper to lock all FIFO keys of the deliveries than to find the right ones.
          and (cardinality(lock_lanes.message_ids) > 100 or r.ids && lock_lanes.message_ids)
        order by r.channel_id, r.routing_key
    ) d
    cross join lateral ( -- one index lookup per FIFO key: a join might read all of leat.lanes
        select from leat.lanes l
        where l.channel_id = d.channel_id and l.routing_key = d.routing_key
        order by l.turn desc
        limit 1
        for update
    ) l;
end
$$;

-- Locks the lanes of FIFO keys, creating any that are missing, and returns the keys that it locked. The caller must add
-- messages to the new lanes or release them with leat_core.free_lanes. It skips lanes that another transaction has
-- locked, and missing lanes that a concurrent publish to the key will create.
create function leat_core.hold_lanes(queue integer, keys text[]) returns text[]
language plpgsql as $$ -- runs under its callers' settings
declare
    missing text[];
begin
    missing := array(
        select k.key
        from (select u.key from unnest(keys) u (key) order by u.key) k
        left join lateral (
            select l.state from leat.lanes l where l.channel_id = queue and l.routing_key = k.key order by l.turn desc limit 1
        ) l on true
        where coalesce(l.state, $LANE_GONE) = $LANE_GONE and leat_core.try_append_lock(leat_core.append_lock(queue, k.key)));
    if missing <> '{}' then
        perform leat_core.make_lanes(queue, missing);
    end if;
    return array(
        select h.key
        from (select k.key from unnest(keys) k (key) order by k.key) h
        cross join lateral (
            select l.state from leat.lanes l
            where l.channel_id = queue and l.routing_key = h.key
            order by l.turn desc
            limit 1
            for update skip locked
        ) l
        where l.state <> $LANE_GONE);
end
$$;

-- Creates lanes for the FIFO keys that have none. A new lane is empty, unless the caller names its first message. The
-- caller has taken the append locks in an earlier statement. So this statement sees the lanes that other transactions
-- have made.
create function leat_core.make_lanes(
    queue integer,
    keys  text[],
    head  bigint default 9223372036854775807,
    state smallint default $LANE_READY,
    due   timestamptz default null
) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    perform leat_core.need_read_committed('Changing a routing key of a FIFO queue');
    insert into leat.lanes (channel_id, routing_key, head_id, state, due_at, returned)
    select queue, k.key, head, make_lanes.state, due, case when head < 9223372036854775807 and make_lanes.state = $LANE_READY then leat_core.return_position() end
    from unnest(keys) k (key)
    left join lateral (
        select l.state from leat.lanes l where l.channel_id = queue and l.routing_key = k.key order by l.turn desc limit 1
    ) l on true
    where coalesce(l.state, $LANE_GONE) = $LANE_GONE;
end
$$;

-- Locks the row of a FIFO key in leat.lanes before its circuit is changed. Creates the row if it is missing.
create function leat_core.lock_lane(queue leat.channels, key text) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    if key is null or octet_length(key) > 255 then
        raise exception 'routingKey must be given, with at most 255 bytes' using errcode = 'LE003', column = 'routingKey';
    elsif queue.mode <> 'fifo' then
        raise exception 'Queue % is not FIFO, so it has no circuits.', quote_literal(queue.name) using errcode = 'LE003', column = 'queue';
    end if;
    loop
        perform from (
            select l.state from leat.lanes l
            where l.channel_id = queue.id and l.routing_key = key
            order by l.turn desc
            limit 1
            for update
        ) l
        where l.state <> $LANE_GONE;
        exit when found;
        perform leat_core.take_append_locks(array[leat_core.append_lock(queue.id, key)], true);
        perform leat_core.make_lanes(queue.id, array[key]);
    end loop;
end
$$;

-- Deletes the messages, circuits, dedup ids and offsets of a channel that is being deleted. The
-- log keeps the events of the channel.
create function leat_core.drop_channel_state(channel integer) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    runs tid[];
begin
    -- Lock lanes before runs, which is the usual lock order. Then delete runs until none are left, because a
    -- transaction that the delete waits for may create new ones.
    perform from leat.lanes l where l.channel_id = channel order by l.routing_key for update;
    loop
        runs := array( -- each branch has its own index, so the rows of other queues are not read
            select r.ctid from leat.queue_runs r where r.channel_id = channel and r.state <= $DELAYED
            union all
            select r.ctid from leat.queue_runs r where r.channel_id = channel and r.state = $IN_FLIGHT and r.first_id > 0
            union all
            select r.ctid from leat.queue_runs r where r.channel_id = channel and r.state = $DEAD);
        exit when runs = '{}';
        delete from leat.queue_runs r where r.ctid = any (runs);
    end loop;
    delete from leat.lanes l where l.channel_id = channel;
    delete from leat.queue_floors f where f.ctid = any (array(select o.ctid from leat.queue_floors o where o.channel_id = channel for update skip locked));
    delete from leat.queue_sizes s where s.channel_id = channel;
    delete from leat.circuits c where c.channel_id = channel;
    delete from leat.dedup d where d.channel_id = channel;
    delete from leat.stream_producers p where p.channel_id = channel;
    delete from leat.stream_heads h where h.channel_id = channel;
    delete from leat.streams s where s.channel_id = channel;
    delete from leat.stream_keys k where k.channel_id = channel;
    delete from leat.spent_versions s where s.channel_id = channel;
end
$$;
