-- A full queue with dropOldest or deadLetterOldest makes room by evicting its oldest messages (limits.sql). Those that are ready
-- or in a backoff (backoffs.sql) go first, and then those that were delayed on purpose. The messages that the current write has brought,
-- whose ids begin at "before", go last.
--
-- The excess is chosen in one snapshot, whatever other transactions have locked. A locked message is spared, because it is probably
-- about to leave, and no other is evicted in its place. If it stays after all, the next publish evicts it.

-- Drops or dead-letters the messages by which a queue exceeds its limit, as its overflow policy says.
create function leat_core.drop_oldest(queue integer, now_ timestamptz, before bigint default 9223372036854775807) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    channel     leat.channels;
    dead_before bigint := leat_core.claim_dead_entries();
    excess      record;
begin
    select c.* into channel from leat.channels c where c.id = queue and c.overflow <> 'reject';
    if not found then
        return;
    elsif channel.dead_letter_to is not null then
        if leat_core.queues_losing_target(array[queue]) <> '{}' then
            return;
        end if;
    end if;
    excess := leat_core.lock_excess(channel, before);
    if excess.runs <> '{}' then
        if channel.overflow = 'dropOldest' and channel.dead_letter_to is null and not leat_core.dead_letters_by_key(channel) then
            perform leat_core.move_runs(now_, 'message.purged', queue, 'leat', excess.runs, data => '{"reason": "queue_full"}');
        else
            perform leat_core.dead_letter_evicted(channel, now_, excess.runs);
        end if;
    end if;
    if leat_core.floor_is_behind(dead_before, excess.returns) then
        perform leat_core.raise_floor(channel);
        perform leat_core.raise_first_backoff(queue);
    end if;
end
$$;

-- Locks those of a queue's excess messages that no other transaction holds, and returns runs that have only them. returns is that of
-- leat_core.floor_of.
create function leat_core.lock_excess(channel leat.channels, before bigint, out runs tid[], out returns bigint)
language plpgsql as $$ -- runs under its callers' settings
declare
    excess record;
begin
    loop
        excess := leat_core.find_excess(channel, before);
        returns := excess.returns;
        if excess.runs is null then
            runs := '{}';
            return;
        end if;
        runs := array(select r.ctid from leat.queue_runs r where r.ctid = any (excess.runs) and (r.state <= $DELAYED) is true for update skip locked);
        exit when runs @> excess.runs;
        -- The other runs are locked, unless one has changed since the snapshot. Then the excess may have changed too.
        exit when cardinality(excess.runs) = (select count(*) from leat.queue_runs r where r.ctid = any (excess.runs));
    end loop;
    runs := leat_core.split_runs(runs, excess.ids);
end
$$;

-- Returns the messages by which a queue exceeds its limits, and their runs, or nulls if there are none. It leaves out the ready
-- messages that AMQP consumers have room for. The function is stable, so it reads the size, the floor and the runs in one snapshot.
create function leat_core.find_excess(channel leat.channels, before bigint, out ids int8multirange, out runs tid[], out returns bigint)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    size     record;
    room     bigint := 0;
    messages bigint; -- the excess; null if the queue has no such limit
    bytes    bigint;
    floor    record;
    most     bigint; -- how many messages to look at
    enough   boolean;
begin
    select sum(s.messages) as messages, sum(s.bytes) as bytes, min(s.first_backoff) as first_backoff into size from leat_core.size_rows(channel.id) s;
    if size.messages >= nullif(channel.limit_messages, 0) or size.bytes >= nullif(channel.limit_bytes, 0) then
        room := leat_core.consumer_room(channel);
    end if;
    messages := leat_core.excess(size.messages - room, channel.limit_messages, channel.amqp, 'x-max-length');
    bytes := leat_core.excess(leat_core.bytes_beyond(room, size.messages, size.bytes), channel.limit_bytes, channel.amqp, 'x-max-length-bytes');
    if greatest(messages, bytes, 0) = 0 then
        return;
    elsif room > 0 then
        before := 9223372036854775807;
    end if;
    floor := leat_core.floor_of(channel.id);
    returns := floor.returns;
    most := greatest(messages, ceil(bytes * size.messages / nullif(size.bytes, 0)), 1); -- for bytes, a guess from the average size
    loop
        select range_agg(int8range(m.id, m.id, '[]')) filter (where m.is_excess), array_agg(distinct m.tid) filter (where m.is_excess),
            count(*) < most or (sum(m.size) < bytes) is not true
        into ids, runs, enough
        from (
            select m.*, row_number() over w <= messages or sum(m.size) over w - m.size < bytes as is_excess
            from (
                select m.tid, m.id, coalesce((select octet_length(e.payload) from leat_core.event(m.origin) e where bytes > 0), 0) as size
                from leat_core.eviction_order(channel.id, channel.max_priority, floor.ids, size.first_backoff, before, room, most) m
                offset 0
            ) m
            window w as (rows unbounded preceding)
        ) m;
        exit when enough;
        most := 4 * most;
    end loop;
end
$$;

-- Returns the first messages of a queue in the order of eviction, without the oldest ready ones (spared). It reads the runs that were
-- delayed on purpose, which have no floor, only if the others are too few. The planner inlines this function and the next.
create function leat_core.eviction_order(
    queue integer, max_priority integer, from_ids bigint[], first_backoff bigint, before bigint, spared bigint, most bigint
) returns table (tid tid, id bigint, origin bigint)
language sql stable as $$
    (
        (
            select r.tid, i.id, coalesce(i.origin, i.id)
            from leat_core.first_ready_runs(queue, max_priority, from_ids, 0, before - 1, spared + most) r
            cross join lateral (select unnest(r.ids) as id, unnest(r.origins) as origin) i
            order by i.id
            offset spared limit most
        )
        union all
        select r.tid, i.id, coalesce(i.origin, i.id)
        from leat_core.first_backoff_runs(queue, first_backoff, most) r
        cross join lateral (select unnest(r.ids) as id, unnest(r.origins) as origin) i
        order by id
        limit most
    )
    union all
    (
        select r.tid, i.id, coalesce(i.origin, i.id)
        from (
            (select r.ctid as tid, r.ids, r.origins from leat.queue_runs r
             where r.channel_id = queue and r.state = $DELAYED and r.first_id > 0
               and (r.returned <= leat_core.backoff_mark(first_backoff)) is not true
             order by r.first_id
             limit most)
            union all
            select * from leat_core.first_ready_runs(queue, max_priority, from_ids, before, 9223372036854775807, most)
        ) r
        cross join lateral (select unnest(r.ids) as id, unnest(r.origins) as origin) i
        order by i.id
        limit most
    )
    limit most
$$;

-- Returns the oldest ready runs of a standard queue that begin from low to high, whatever their priority.
create function leat_core.first_ready_runs(queue integer, max_priority integer, from_ids bigint[], low bigint, high bigint, most bigint)
returns table (tid tid, ids bigint[], origins bigint[])
language sql stable as $$
    select r.tid, r.ids, r.origins
    from generate_series(least(0, 9 - max_priority), 9) k (rank)
    cross join lateral (
        select r.ctid as tid, r.first_id, r.ids, r.origins
        from leat.queue_runs r
        where r.channel_id = queue and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id between greatest(from_ids[k.rank + 1], low) and high
        order by r.first_id
        limit most
    ) r
    order by r.first_id
    limit most
$$;
