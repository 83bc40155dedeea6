-- Finds the copies that replication points have parked. A point can park a stream's message at any time, and more than once,
-- so no event ends the search. Each time, it appends these events to the stream, in one transaction:
--
--   message.routed   with the cause dead_letter; it lists only this message
--   point.altered    with the outcome parked, and the message's offset

-- Returns the message.routed events that have parked some messages of a stream, in any order. The messages should be close
-- together in the log, because they share one search. offsets has their offsets.
create function leat_core.parking_events(stream integer, messages bigint[], offsets bigint[]) returns setof leat.events
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
declare
    first_id   bigint := (select min(m) from unnest(messages) m);
    last_id    bigint := (select max(m) from unnest(messages) m);
    nearby_end bigint := last_id + 16384; -- the later events of these messages are in the index events_late
    logged     record := leat_core.logged_parkings(stream, offsets, first_id, nearby_end);
    unfound    bigint := logged.parkings;
    part       record;
    event      leat.events;
begin
    for part in
        select c.low, c.high from leat_core.routing_partitions(nearby_end, last_id) c where stream = any (c.late)
        union all
        select coalesce(max(c.high), 1), 9223372036854775807 from leat.closed_partitions c
    loop
        begin
            for event in
                select * from leat_core.events_in(part.low, part.high) e
                where e.channel_id = stream and e.message_ids is not null and leat_core.spread(e.position, e.message_ids, e.message_ranges) = 0
                  and e.message_ids[1] = any (messages) and e.position - nearby_end > 0
                  and e.kind = 'message.routed' and e.data ->> 'cause' = 'dead_letter'
            loop
                return next event;
                if event.position < logged.latest then
                    unfound := unfound - 1;
                end if;
            end loop;
            raise sqlstate 'LE000'; -- releases the locks, as in closed.sql
        exception
            when sqlstate 'LE000' then null;
        end;
    end loop;
    if unfound <= 0 then
        return;
    end if;
    -- No index has the nearby events by message, and a stream with a link has one for each publish. So the scan goes
    -- backwards from the last point.altered, and stops when it has found them all. If their number is unknown, it reads the whole range.
    return query
    select * from leat.events e
    where e.channel_id = stream and e.position > first_id and e.position <= least(nearby_end, logged.latest) and e.message_ids is not null
      and e.kind = 'message.routed' and e.data ->> 'cause' = 'dead_letter' and e.message_ids[1] = any (messages)
    order by e.position desc
    limit unfound;
    raise sqlstate 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;

-- Returns the position from which the log has every point.altered event.
create function leat_core.parkings_logged_from() returns bigint
language plpgsql stable set plan_cache_mode = force_generic_plan as $$
begin
    return greatest((select b.first_position from leat.log_begin b), (select h.restored from leat.home h));
end
$$;

-- Rules out cheaply that a point of a stream has parked anything after a recent position. Ask this before leat_core.parking_events,
-- which plans its searches for each call, and so would double the time of a flow.
create function leat_core.may_have_parked(stream integer, low bigint) returns boolean
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_generic_plan as $$
begin
    return low < greatest(leat_core.active_from(), leat_core.parkings_logged_from()) or (
        select true
        from leat_core.active_events() e
        where e.kind = 'point.altered' and leat_core.is_rare(e.kind, e.data)
          and (e.channel_id, e.position) > (stream, low) and e.channel_id <= stream -- only the index events_rare has this order
        order by e.channel_id, e.position
        limit 1) is true;
end
$$;

-- Counts the point.altered events that report the parking of some offsets, and returns the position of the latest. It covers at
-- least the transactions that have parked between low and high. Both results are null if the events may have left the log, or
-- if the stream's points have logged so many that it is cheaper not to read them.
create function leat_core.logged_parkings(stream integer, offsets bigint[], low bigint, high bigint, out parkings bigint, out latest bigint)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
declare
    most     constant integer := 100;
    upto     bigint := high + 10000000; -- how far apart the events of one transaction can lie, as in leat_core.copied_at
    part_end bigint := (leat_core.closed_range(upto)).high;
begin
    if low < leat_core.parkings_logged_from() then
        return;
    end if;
    select count(*) filter (where e.parked), max(e.position) filter (where e.parked) into parkings, latest
    from (
        select e.position, e.data ->> 'outcome' = 'parked' and (e.data #>> '{failures,offset}')::bigint = any (offsets) as parked
        from leat_core.events_in(low, part_end) e
        where e.kind = 'point.altered' and leat_core.is_rare(e.kind, e.data)
          and (e.channel_id, e.position) > (stream, low) and e.channel_id <= stream -- only the index events_rare has this order
        order by e.channel_id, e.position
        limit most
    ) e
    where e.position <= upto
    having count(*) < most;
    raise sqlstate 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;
