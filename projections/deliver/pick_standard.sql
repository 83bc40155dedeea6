-- Picks messages of a standard queue: higher priorities first, and older messages first. Skips rows that a concurrent
-- poll has locked.
create function leat_core.pick_standard(
    channel      leat.channels,
    now_         timestamptz,
    wants        integer[],
    routing_keys text[],
    from_ids     bigint[],
    grain        integer
) returns leat.pick[]
language plpgsql
set enable_sort = off as $$ -- leat_core.claim provides the other planner settings
declare
    -- This cursor reads one priority level after the other, and only as far as the loop fetches. So it costs one short
    -- index descent for each, and reads no more rows than the claim delivers.
    heads cursor for
        select h.tid, h.size
        from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
        cross join lateral (
            select r.ctid as tid, cardinality(r.ids) as size
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $READY and not r.fifo and r.rank = k.rank
              and r.first_id >= coalesce(from_ids[k.rank + 1], 0)
              and (r.expires_at is null or r.expires_at > now_)
            order by r.first_id
            for update skip locked
        ) h;
    aged cursor for
        select h.tid, h.size
        from (
            select k.rank, f.first_id
            from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
            cross join lateral (
                select r.first_id
                from leat.queue_runs r
                where r.channel_id = channel.id and r.state = $READY and not r.fifo and r.rank = k.rank
                  and r.first_id >= coalesce(from_ids[k.rank + 1], 0)
                order by r.first_id
                limit 1
            ) f
            -- Find the arrival time of the message. The id of a copy is not the position of any event, so use the next
            -- event, which is from about the same time.
            cross join lateral leat_core.next_event(f.first_id) e
            order by e.at + k.rank * channel.priority_ageing
        ) k
        cross join lateral (
            select r.ctid as tid, cardinality(r.ids) as size
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id >= k.first_id
              and (r.expires_at is null or r.expires_at > now_)
            order by r.first_id
            for update skip locked
        ) h;
    keyed cursor for
        select h.tid, h.size
        from (
            select g.rank, unnest(array(select distinct u.key from unnest(routing_keys) u (key))) as key
            from generate_series(least(0, 9 - channel.max_priority), 9) g (rank)
        ) k
        cross join lateral (
            select r.ctid as tid, cardinality(r.ids) as size
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key = k.key
              and r.rank = k.rank and r.first_id >= coalesce(from_ids[k.rank + 1], 0)
              and (r.expires_at is null or r.expires_at > now_)
            order by r.first_id
            for update skip locked
        ) h;
    source  refcursor;
    head    record;
    picks   leat.pick[] := '{}';
    request integer := 1;
    need    integer := wants[1];
    taken   integer;
    part    integer;
begin
    if wants = '{1}' and routing_keys is null and channel.priority_ageing = interval '0' then
        -- Fast path for a single message: run the query of the cursor named heads directly, because opening a cursor
        -- would cost more than the fetch.
        select h.tid, h.size into head
        from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
        cross join lateral (
            select r.ctid as tid, cardinality(r.ids) as size
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $READY and not r.fifo and r.rank = k.rank
              and r.first_id >= coalesce(from_ids[k.rank + 1], 0)
              and (r.expires_at is null or r.expires_at > now_)
            order by r.first_id
            for update skip locked
        ) h
        limit 1;
        return case when head.tid is null then '{}' else array[row(head.tid, 1, 1, 1, head.size)::leat.pick] end;
    end if;
    if routing_keys is not null then
        open keyed;
        source := keyed;
    elsif channel.priority_ageing > interval '0' then
        open aged;
        source := aged;
    else
        open heads;
        source := heads;
    end if;
    <<runs>>
    loop
        fetch source into head;
        exit when not found;
        taken := 0;
        while taken < head.size loop
            while need = 0 loop
                request := request + 1;
                exit runs when request > cardinality(wants);
                need := wants[request];
            end loop;
            part := least(need, head.size - taken);
            picks := picks || row(head.tid, request, taken + 1, taken + part, head.size)::leat.pick;
            taken := taken + part;
            need := need - part;
        end loop;
        exit when need = 0 and request = cardinality(wants);
    end loop;
    close source;
    if cardinality(wants) = 1 or (need = 0 and request >= cardinality(wants))
        or (request = 1 and wants[1] - need <= grain) -- all messages fit into the first request's share
    then
        return picks;
    end if;
    return leat_core.divide_picks(picks, wants, grain);
end
$$;

-- Divides the picked messages among the requests when there are too few for all. Shares are equal, but no smaller than
-- the minimum batch size (grain). Requests are served in order, so the last ones may get nothing.
create function leat_core.divide_picks(picks leat.pick[], wants integer[], grain integer) returns leat.pick[]
language plpgsql as $$
declare
    shares    integer[] := array_fill(0, array[cardinality(wants)]);
    shared    leat.pick[] := '{}';
    run       record;
    total     integer := (select sum(p.upto - p.start + 1) from unnest(picks) p);
    remaining integer := total;
    open      integer := cardinality(wants); -- requests that want more than the even share
    level     integer;
    want      integer;
    request   integer := 1;
    taken     integer;
    part      integer;
begin
    foreach want in array array(select w from unnest(wants) w order by w) loop
        exit when want * open > remaining;
        remaining := remaining - want;
        open := open - 1;
    end loop;
    level := case when open = 0 then total else greatest(grain, remaining / open) end;
    remaining := total;
    for i in 1 .. cardinality(wants) loop
        shares[i] := least(wants[i], level, remaining);
        remaining := remaining - shares[i];
    end loop;
    for i in 1 .. cardinality(wants) loop
        exit when remaining = 0;
        continue when shares[i] = wants[i];
        shares[i] := shares[i] + 1;
        remaining := remaining - 1;
    end loop;

    for run in
        select p.tid, p.size, max(p.upto) as upto
        from unnest(picks) with ordinality p
        group by p.tid, p.size
        order by min(p.ordinality)
    loop
        taken := 0;
        while taken < run.upto loop
            while shares[request] = 0 loop
                request := request + 1;
            end loop;
            part := least(shares[request], run.upto - taken);
            shared := shared || row(run.tid, request, taken + 1, taken + part, run.size)::leat.pick;
            taken := taken + part;
            shares[request] := shares[request] - part;
        end loop;
    end loop;
    return shared;
end
$$;
