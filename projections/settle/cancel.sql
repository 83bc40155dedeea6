-- Removes the ready, delayed and held messages of a routing key, and returns their number. The events do not name the key,
-- so an erasure has nothing to remove from them. Messages beyond last_id stay, if it is given.
--
-- The key's append lock makes cancellations take turns, also in a standard queue. So each sees what the transaction of the
-- previous one has published.
create function leat_core.cancel_key(queue integer, key text, actor text, last_id bigint default null) returns bigint
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    channel leat.channels := leat_core.hold_queue(queue);
    wanted  int8multirange := leat_core.ids_up_to(last_id);
    runs    tid[];
    held    bigint := 0;
    dead    bigint := leat_core.dead_entries('leat.runs_key');
begin
    perform leat_core.need_read_committed('leat.cancel');
    perform leat_core.note_cancellation(queue);
    -- The transaction may publish next, which in a queue with a limit needs the queue-wide lock. Take that lock now,
    -- because it must precede row locks.
    perform leat_core.take_append_locks(array(
        select leat_core.append_lock(queue, key)
        union
        select leat_core.append_lock(queue, '') where channel.limit_messages + channel.limit_bytes > 0
        order by 1), true);
    if exists (select from leat.unplaced) then
        with gone as (
            delete from leat.unplaced u where u.channel_id = queue and u.state <= $DELAYED and (u.routing_key = key or key = any (u.keys)) returning u.*
        )
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, keys, due_at, expires_at, ids, origins, headers, returned)
        select queue, g.fifo, g.first_id, g.state, g.rank, g.routing_key, g.keys, g.due_at, g.expires_at, g.ids, g.origins, g.headers,
            case when g.state = $READY then leat_core.return_position() end
        from gone g;
    end if;
    if channel.mode = 'fifo' then
        -- One statement asks both, because a failure may turn the waiting messages into held ones at any time.
        if not exists (select from leat_core.lane_runs(queue, key, 0))
            and not exists (select from leat.circuits c where c.channel_id = queue and c.routing_key = key and c.state <> 'closed')
        then
            return 0;
        end if;
        perform leat_core.lock_lane(channel, key);
        if exists (select from leat.circuits c where c.channel_id = queue and c.routing_key = key and c.state <> 'closed') then
            held := leat_core.remove_held(queue, array[key], leat_core.split_runs(leat_core.lock_held(queue, array[key]), wanted), actor, 'cancelled');
        end if;
    end if;
    runs := leat_core.lock_key_runs(channel, key, null, null);
    if channel.mode <> 'fifo' and cardinality(runs) <= 50 and leat_core.dead_entries('leat.runs_key') - dead > 200 then
        -- An open transaction, perhaps this one, keeps the mixed runs that earlier cancellations have split, and each search
        -- passes them all. So split these for the last time. That takes a row for each key, but the index finds those directly.
        runs := leat_core.unmix_runs(runs);
        runs := array(select r.ctid from leat.queue_runs r where r.ctid = any (runs) and r.routing_key = key);
    end if;
    runs := leat_core.split_runs(leat_core.split_off_key(runs, key), wanted);
    return held + (leat_core.move_runs(clock_timestamp(), 'message.purged', queue, actor, runs,
        data => jsonb_strip_nulls(jsonb_build_object('reason', 'cancelled', 'continues', nullif(held > 0, false))))).size;
end
$$;

-- Counts the messages in flight that have a routing key, or all of a queue if key is null. Only a FIFO queue keeps that
-- count by key. An index for the others would slow down every claim, so their leased runs are scanned.
create function leat_core.count_in_flight(queue integer, key text) returns bigint
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    floor bigint;
begin
    if key is not null and (select c.mode = 'fifo' from leat.channels c where c.id = queue) then
        return coalesce((select l.in_flight from leat.lanes l where l.channel_id = queue and l.routing_key = key order by l.turn desc limit 1), 0);
    end if;
    floor := (leat_core.floor_of(queue)).delivery;
    return (
        select coalesce(sum(case when key is null or r.keys is null then cardinality(r.ids) else cardinality(array_positions(r.keys, key)) end), 0)
        from leat_core.leased_runs(queue, floor) r
        where key is null or r.routing_key = key or key = any (r.keys));
end
$$;

-- Takes locked runs that have a key, splits the mixed ones among them, and returns the runs that have only that key.
create function leat_core.split_off_key(inout runs tid[], key text)
language plpgsql as $$ -- runs under its callers' settings
declare
    parts record;
begin
    select array_agg(r.ctid) filter (where r.keys is null) as whole, array_agg(distinct r.ctid) filter (where r.keys is not null) as mixed,
        range_agg(int8range(r.ids[n], r.ids[n], '[]')) filter (where r.keys is not null) as ids
    into parts
    from leat.queue_runs r
    left join lateral unnest(array_positions(r.keys, key)) n on true
    where r.ctid = any (runs);
    if parts.mixed is not null then
        runs := parts.whole || leat_core.split_runs(parts.mixed, parts.ids);
    end if;
end
$$;

-- Locks and returns the waiting runs that have a message with a key: all of them, or those that begin from low to high.
-- It goes by ascending id, so that the cancellations of keys that share runs do not deadlock. A run may be returned
-- twice.
create function leat_core.lock_key_runs(channel leat.channels, key text, low bigint, high bigint) returns tid[]
language plpgsql as $$ -- runs under its callers' settings
declare
    run    record;
    locked tid;
    runs   tid[] := '{}';
begin
    for run in select * from leat_core.runs_with_key(channel, key, low, high) r order by r.first_id loop
        select r.ctid into locked from leat.queue_runs r where r.ctid = run.tid for update;
        if locked = run.tid then
            runs := runs || locked;
        else -- another transaction has changed or split this row of messages, so search again
            runs := runs || leat_core.lock_key_runs(channel, key, run.first_id, run.last_id);
        end if;
    end loop;
    return runs;
end
$$;

-- Removes a message that is in flight, waiting or held. delivery is the one that this has ended, or null if there was
-- none. That is no failure: a circuit does not count it, and replaces a cancelled probe with the next dead letter.
create function leat_core.cancel_in_flight(queue integer, message_id bigint, actor text, out cancelled boolean, out delivery bigint)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_mergejoin = off
set lock_timeout = '2s' as $$
declare
    channel leat.channels := leat_core.hold_queue(queue);
    runs    tid[];
begin
    -- A claim or a nack can move the message between the two searches, so one miss of both proves nothing.
    for search in 1 .. 3 loop
        delivery := (select r.delivery from leat_core.leased_runs(queue, message_id) r where message_id = any (r.ids) limit 1);
        if delivery is null then
            cancelled := (leat_core.change_waiting(queue, message_id, 'message.purged', actor)).due is not null;
        else
            -- The time -infinity includes a lease that has ended, but has not been swept yet.
            runs := (leat_core.hold_receipts('-infinity', queue, channel.mode = 'fifo', array[delivery], array[message_id])).runs;
            cancelled := (leat_core.move_runs(clock_timestamp(), 'message.purged', queue, actor, runs, data => '{"reason": "cancelled"}')).size > 0;
        end if;
        exit when cancelled;
    end loop;
end
$$;

-- Returns the waiting runs that have messages with a key, and the number of these messages: all runs, or those that begin from low to high.
-- The planner inlines this function.
create function leat_core.runs_with_key(channel leat.channels, key text, low bigint, high bigint)
returns table (tid tid, first_id bigint, last_id bigint, size integer)
language sql stable as $$
    with ranges as materialized (
        select unnest(case when low is null then leat_core.mixed_ranges(channel.id, key) else int8multirange(int8range(low, high, '[]')) end) as ids
    )
    select r.*
    from generate_series(case when channel.mode = 'fifo' then 9 else least(0, 9 - channel.max_priority) end, 9) k (rank)
    cross join generate_series(0, 1) d (delayed)
    cross join lateral (
        select r.ctid, r.first_id, r.ids[cardinality(r.ids)], cardinality(r.ids)
        from leat.queue_runs r
        where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = d.delayed and r.routing_key = key
          and r.rank = k.rank and r.first_id between coalesce(low, 0) and coalesce(high, 9223372036854775807)
        offset 0
    ) r
    union all
    select r.*
    from leat_core.first_mixed_runs(channel.id) f
    cross join ranges g
    cross join lateral (
        select r.ctid, r.first_id, r.ids[cardinality(r.ids)], cardinality(array_positions(r.keys, key))
        from leat.queue_runs r
        where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = f.delayed and r.routing_key is null
          and r.rank = f.rank and r.first_id >= lower(g.ids) and r.first_id < coalesce(upper(g.ids), 9223372036854775807) and key = any (r.keys)
        offset 0
    ) r
$$;
