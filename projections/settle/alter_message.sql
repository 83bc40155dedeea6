-- Alters or removes one waiting message, by a message.altered or message.purged event. The arguments due (the earliest
-- delivery time) and priority are the new values, or null for no change. Returns the resulting values; due is null if
-- the message is not waiting in the queue. A message that a circuit holds can be removed, but not altered.
--
-- A message of a FIFO queue keeps its place. Until it is due, later messages with its key wait behind it.
create function leat_core.change_waiting(
    queue          integer,
    message_id     bigint,
    kind           leat.event_kind,
    actor          text,
    inout due      timestamptz default null,
    inout priority smallint default null
)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set lock_timeout = '2s' as $$
#variable_conflict use_variable
declare
    channel leat.channels := leat_core.hold_queue(queue);
    now_    timestamptz := clock_timestamp();
    key     text := (select coalesce(e.routing_key, '') from leat_core.event(message_id) e where e.kind = 'message.published');
    run     record;
    removed boolean;
begin
    loop
        if key is not null then
            select r.* into run
            from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
            cross join generate_series(0, 1) d (delayed)
            cross join lateral (
                select r.ctid as tid, r.routing_key
                from leat.queue_runs r
                where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = d.delayed and r.routing_key = key
                  and r.rank = k.rank and r.first_id <= message_id and message_id = any (r.ids)
                order by r.first_id desc
                limit 1
            ) r
            limit 1;
        end if;
        if key is not null and not found then -- not found by key: search the rows that hold messages of several keys
            select r.ctid as tid, r.routing_key into run
            from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer in (0, 1) and r.routing_key is null
              and r.first_id <= message_id and message_id = any (r.ids)
            limit 1;
        elsif key is null then -- the message is a copy, whose key is hard to find: search the nearest ids first
            select r.tid, r.routing_key into run
            from (
                (
                    select r.ctid as tid, r.routing_key, r.ids
                    from leat.queue_runs r
                    where r.channel_id = queue and r.state = $DELAYED and r.first_id > 0 and r.first_id <= message_id
                    order by r.first_id desc
                    limit 10
                )
                union all
                select r.*
                from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
                cross join lateral (
                    select r.ctid, r.routing_key, r.ids
                    from leat.queue_runs r
                    where r.channel_id = queue and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id <= message_id
                    order by r.first_id desc
                    limit 10
                ) r
                union all
                select r.ctid, r.routing_key, r.ids from leat.queue_runs r where r.channel_id = queue and r.state <= $DELAYED and r.first_id <= message_id
            ) r
            where message_id = any (r.ids)
            limit 1;
        end if;
        if not found then
            removed := case when kind = 'message.purged' and channel.mode = 'fifo' then leat_core.cancel_held(channel, message_id, actor) else false end;
            continue when removed is null;
            due := case when removed then now_ end;
            priority := 0;
            return;
        end if;
        if channel.mode = 'fifo' then
            perform leat_core.lock_lane(channel, run.routing_key);
        end if;
        -- Meanwhile another transaction may have moved the message to another row of leat.queue_runs.
        select r.ctid as tid, r.due_at, r.expires_at, r.rank into run
        from leat.queue_runs r
        where r.ctid = run.tid and r.channel_id = queue and r.state <= $DELAYED and message_id = any (r.ids)
        for update;
        exit when found;
    end loop;
    -- Reject a due time at or after the message's expiry. The expiry cannot be moved along with it, because it may be
    -- the publisher's deadline rather than the queue's message_ttl.
    if due > now_ and due >= run.expires_at then
        raise exception 'The message expires at %, before it would be due. Publish it again with the new delay.',
            to_json(run.expires_at) #>> '{}' using errcode = 'LE003';
    end if;
    due := greatest(now_, coalesce(due, run.due_at));
    priority := least(coalesce(priority, 9 - run.rank), channel.max_priority);
    run.tid := (leat_core.split_runs(array[run.tid], int8multirange(int8range(message_id, message_id, '[]'))))[1];
    if kind = 'message.altered' then
        perform leat_core.move_runs(now_, kind, queue, actor, array[run.tid], due, priority => priority);
    else
        perform leat_core.move_runs(now_, kind, queue, actor, array[run.tid], data => '{"reason": "cancelled"}');
    end if;
end
$$;
