-- Binary-searches [low, high) for the first position whose event may have a timestamp at or after the given time.
-- Returns high if all events are older. Timestamps increase with positions, except when a transaction waits for a lock
-- between reading the clock and getting its position. To allow for that, each probe uses the latest timestamp of up to
-- 20 neighbouring events.
create function leat_core.position_at(moment timestamptz, low bigint, high bigint) returns bigint
language plpgsql stable strict set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    middle bigint;
    probe  record;
begin
    -- Narrow the search to a few partitions, using the recorded time of each closed partition's first event.
    select least(high, greatest(low, max(c.first) filter (where c.began < moment - interval '1 minute'))),
        least(high, min(c.last) filter (where c.began >= moment and c.first >= low))
    into low, high
    from leat.closed_partitions c (last, first);
    while low < high loop
        middle := low + (high - low) / 2;
        select max(e.position) as position, max(e.at) as at into probe
        from (
            select e.position, e.at
            from leat.events e
            where e.position between low and middle
            order by e.position desc
            limit 20
        ) e;
        if probe.at >= moment then
            high := probe.position;
        else
            low := middle + 1;
        end if;
    end loop;
    return low;
end
$$;

-- Reports whether the archiver may carry out an erasure of leat.archive_erasures. A running erasure holds it back for
-- minutes at a time, so a due_at that is over a day away comes from a clock that was ahead.
create function leat_core.erasure_is_due(due_at timestamptz) returns boolean
language sql as $$
    select due_at <= clock_timestamp() or due_at > clock_timestamp() + interval '1 day'
$$;
