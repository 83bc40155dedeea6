-- Reads a message's history (queries/internal/history) from closed partitions, in the same way as closed.sql.

-- Returns a channel's batch events (those with a list of message IDs) in (after, upto], in order. It reads closed
-- partitions, and stops at the first event that lists the given message, not counting erasures and republishes.
create function leat_core.closed_batches(channel integer, message bigint, after bigint, upto bigint, active bigint) returns setof leat.events
language plpgsql stable rows 10 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    event leat.events;
begin
    for event in
        select * from leat_core.events_in(after + 1, least(upto + 1, active)) e
        where (e.channel_id, e.position) > (channel, after) and (e.channel_id, e.position) <= (channel, upto) and e.message_ids is not null
        order by e.channel_id, e.position
    loop
        return next event;
        exit when (message = any (event.message_ids) or event.message_ranges @> message)
            and event.kind <> 'message.erased' and (event.kind <> 'message.routed' or event.data ->> 'cause' <> 'republish');
    end loop;
    raise sqlstate 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;

-- Searches closed partitions, through the index events_late, for a channel's events that refer to a message. The search
-- stops one partition after the one in which the message left its queue, since a circuit breaker event may still refer
-- to it there.
create function leat_core.closed_late(channel integer, message bigint, active bigint) returns setof leat.events
language plpgsql stable rows 10 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    part  record;
    event leat.events;
    ended bigint; -- log position at which the message left its queue
begin
    for part in
        select c.low, c.high from leat.closed_partitions c where c.high > message and c.high <= active and channel = any (c.late)
        union all
        select u.low, u.high from leat_core.unlisted_range(active) u
        order by high
    loop
        begin
            for event in
                select e.*
                from (values (0, message, message), (4096, message - 4096, message + 4096), (1048576, message - 1048576, message + 1048576), (-1, null, null))
                    w (spread, low, high)
                cross join lateral (
                    select * from leat_core.events_in(part.low, part.high) b
                    where b.channel_id = channel and b.message_ids is not null and leat_core.spread(b.position, b.message_ids, b.message_ranges) = w.spread
                      and b.message_ids[1] between w.low and w.high
                    union all
                    select * from leat_core.events_in(part.low, part.high) b
                    where b.channel_id = channel and b.message_ids is not null and leat_core.spread(b.position, b.message_ids, b.message_ranges) = -1
                      and w.spread = -1
                    offset 0
                ) e
                where message = any (e.message_ids) or e.message_ranges @> message
            loop
                return next event;
                if event.kind in ('message.acked', 'message.discarded', 'message.purged', 'message.redriven') then
                    ended := event.position;
                end if;
            end loop;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        exit when ended < part.low;
    end loop;
end
$$;

-- Returns the closed partitions after a position that may have a message.routed event of a message with the given ID, or with a
-- lower one. Such an event is followed by its copies, which can already lie in the next partition. In a compacted partition,
-- it may have outlived them.
create function leat_core.routing_partitions(after bigint, message bigint)
returns table (low bigint, high bigint, rare leat.event_kind[], late integer[])
language sql stable as $$
    select c.low, c.high, c.rare, c.late
    from (select c.*, lead(c.origin, 1, 0::bigint) over (order by c.high) as next_origin from leat.closed_partitions c where c.high > after) c
    where least(c.origin, c.next_origin) <= message or c.low < (select b.first_position from leat.log_begin b)
$$;

-- Returns the events that may have published messages of some channels again, in any order. The IDs of the messages
-- range from first_id to last_id. The planner inlines this function, like those in lookup.sql.
create function leat_core.republish_events(channels integer[], first_id bigint, last_id bigint) returns setof leat.events
language sql stable as $$
    select *
    from (
        select * from leat_core.closed_republishes(channels, first_id, last_id, leat_core.active_from())
        where leat_core.active_from() > 1 and first_id < leat_core.active_from()
        union all
        select * from leat_core.active_events() e
        where e.kind = 'message.routed' and e.channel_id = any (channels) and e.position - first_id > 0 and leat_core.is_rare(e.kind, e.data)
    ) e
    where first_id <= any (e.message_ids) and last_id >= any (e.message_ids)
$$;

create function leat_core.closed_republishes(channels integer[], first_id bigint, last_id bigint, active bigint) returns setof leat.events
language plpgsql stable rows 10 set search_path = '' set jit = off set plan_cache_mode = force_generic_plan as $$
begin
    return query
    select e.*
    from (
        select c.low, c.high from leat_core.routing_partitions(first_id, last_id) c where c.high <= active and 'message.routed' = any (c.rare)
        union all
        select u.low, u.high from leat_core.unlisted_range(active) u
    ) p
    cross join lateral leat_core.closed_rare('{message.routed}', channels, greatest(first_id, p.low - 1), p.high) e;
end
$$;
