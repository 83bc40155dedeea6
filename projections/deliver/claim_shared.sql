-- The shared claim delivers from many standard queues. It picks from each as leat_core.claim does, and then leases, logs and
-- reads the messages of all of them together.

-- Reports whether a queue allows shared claims. TestChannelColumnsAreClassified says what each column means for them.
-- The planner inlines this function.
create function leat_core.shares_claims(c leat.channels) returns boolean
language sql immutable as $$
    select c.deleted_at is null and c.mode = 'standard' and c.paused = '' and c.key_concurrency = 0 and c.priority_ageing = '0'
$$;

-- Does for each queue what a broker's call of leat_core.claim without routing keys does. The queues are distinct, and their
-- requests are numbered through. The last row has only scan_times: how long each queue took by itself.
create function leat_core.claim_shared(
    -- One element for each queue:
    queues    integer[],
    starts    integer[], -- the number of its first request; one more element marks the end of the last queue
    grains    integer[],
    from_ids  bigint[],  -- ten for each queue, which are null for a full scan
    -- One element for each request:
    wants     integer[],
    leases    interval[],
    consumers text[]
) returns table (
    request integer, delivery bigint, lease_until timestamptz, message_id bigint, origin_id bigint, key text, priority smallint, attempt integer,
    published_at timestamptz, content_type text, headers text, payload bytea, published_to integer, causes jsonb, probe_failed boolean,
    mark leat.mark, scan_times interval[]
)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off as $$
declare
    picked       record := leat_core.pick_shared(queues, starts, grains, from_ids, wants, leases);
    picks        leat.pick[] := picked.picks;
    times        interval[] := picked.times;
    -- For each delivery:
    requests     integer[] := picked.requests;
    durations    interval[] := picked.durations;
    delivery_ids bigint[];
    delivered_at timestamptz[];
    lease_ends   timestamptz[];
    owners       text[];

    q            integer;
    began        timestamptz;
    done         text;
begin
    if picks is not null then
        delivered_at := array(
            select leat_core.delivery_time(min(r.expires_at))
            from unnest(picks) p
            join leat.queue_runs r on r.ctid = p.tid
            group by p.request
            order by p.request);
        done := leat_core.fence();
        for n in 1 .. cardinality(requests) loop
            delivery_ids[n] := nextval('leat.position_seq');
            lease_ends[n] := delivered_at[n] + durations[n];
            owners[n] := consumers[requests[n]];
        end loop;
        if picked.limited is not null then
            done := leat_core.subtract_picks(picks, picked.limited, picked.by_bytes);
        end if;
        done := leat_core.lease_picks(picks, delivery_ids, lease_ends, owners);

        return query
        with messages as materialized (
            select * from leat_core.delivered(delivery_ids)
        ), logged as (
            insert into leat.events (position, at, kind, channel_id, actor, delivery, due_at, message_ids)
            select delivery_ids[m.n], delivered_at[m.n], 'message.delivered', queues[width_bucket(requests[m.n], starts)], owners[m.n],
                delivery_ids[m.n], lease_ends[m.n], array_agg(m.id order by m.rank, m.id)
            from messages m
            group by m.n
        )
        select requests[m.n], delivery_ids[m.n], lease_ends[m.n], m.id, m.origin, m.routing_key, (9 - m.rank)::smallint, m.attempt,
            e.at, e.content_type, e.headers, e.payload, e.channel_id, e.causes, null::boolean, m.mark, null::interval[]
        from messages m
        cross join lateral leat_core.contents(m.origin, m.extra) e
        where leat_core.active_from() = 1 or not exists (select from messages o where o.origin < leat_core.active_from());
        if not found then
            return query
            select requests[m.n], delivery_ids[m.n], lease_ends[m.n], m.id, m.origin, m.routing_key, (9 - m.rank)::smallint, m.attempt,
                m.at, m.content_type, m.headers, m.payload, m.channel_id, m.causes, null::boolean, m.mark, null::interval[]
            from leat_core.delivered_from_any_partition(delivery_ids) m;
        end if;
    end if;

    foreach q in array coalesce(picked.unqualified, '{}') loop
        began := clock_timestamp();
        return query
        select starts[q] + c.request - 1, c.delivery, c.lease_until, c.message_id, c.origin_id, c.key, c.priority, c.attempt,
            c.published_at, c.content_type, c.headers, c.payload, c.published_to, c.causes, c.probe_failed, c.mark, null::interval[]
        from leat_core.claim(queues[q], wants[starts[q]:starts[q + 1] - 1], leases[starts[q]:starts[q + 1] - 1], consumers[starts[q]:starts[q + 1] - 1],
            null, leat_core.scan_start(from_ids, q), grains[q], false) c;
        times[q] := clock_timestamp() - began;
    end loop;
    scan_times := times;
    return next;
end
$$;

-- Returns one queue's part of from_ids, or null for a full scan. The planner inlines this function.
create function leat_core.scan_start(from_ids bigint[], q integer) returns bigint[]
language sql immutable as $$
    select case when from_ids[q * 10] is not null then leat_core.elements(from_ids, q * 10 - 9, q * 10) end
$$;

-- Picks the messages for leat_core.claim_shared. Each request that gets some becomes a delivery, and the picks name those by
-- their number. Time and dead index entries are counted for each queue.
create function leat_core.pick_shared(
    queues integer[], starts integer[], grains integer[], from_ids bigint[], wants integer[], leases interval[],
    out picks       leat.pick[],
    out requests    integer[],  -- for each delivery
    out durations   interval[], -- for each delivery: its lease
    out times       interval[], -- for each queue
    out limited     integer[],  -- the queues that have a limit and deliver
    out by_bytes    integer[],  -- those of them that limit bytes
    out unqualified integer[]   -- the numbers of the queues that need leat_core.claim
)
language plpgsql as $$ -- runs under its callers' settings
declare
    known       record;
    channel     leat.channels;
    q           integer;
    began       timestamptz;
    bounds      bigint[];
    floor       record;
    dead_before bigint;
    returns     bigint;
    pick        leat.pick;
    earlier     integer; -- the number of deliveries from earlier queues
begin
    for known in
        select n, (select c from leat.channels c where c.id = queues[n] and exists (select from leat.views_alive)) as channel,
            (select true from leat.queue_floors f where f.channel_id = queues[n] and from_ids[n * 10] is null order by f.turn desc limit 1) as has_floor
        from generate_subscripts(queues, 1) n
    loop
        q := known.n;
        channel := known.channel;
        if leat_core.shares_claims(channel) is not true then
            unqualified := unqualified || q;
            continue;
        end if;
        began := clock_timestamp();
        bounds := leat_core.scan_start(from_ids, q);
        dead_before := case when bounds is null then leat_core.claim_dead_entries() end;
        returns := 0;
        if known.has_floor then
            floor := leat_core.floor_of(channel.id);
            if floor.passed is not null then -- such a floor can fall back during the pick
                unqualified := unqualified || q;
                continue;
            end if;
            bounds := floor.ids;
            returns := floor.returns;
        end if;
        earlier := coalesce(cardinality(requests), 0);
        foreach pick in array leat_core.pick_standard(channel, began, wants[starts[q]:starts[q + 1] - 1], null, bounds, grains[q]) loop
            requests[earlier + pick.request] := starts[q] + pick.request - 1;
            durations[earlier + pick.request] := leat_core.lease_of(channel, leases[starts[q] + pick.request - 1]);
            pick.request := earlier + pick.request;
            picks := picks || pick;
        end loop;
        if cardinality(requests) > earlier and channel.limit_messages + channel.limit_bytes > 0 then
            limited := limited || channel.id;
            if channel.limit_bytes > 0 then
                by_bytes := by_bytes || channel.id;
            end if;
        end if;
        if dead_before is not null and leat_core.floor_is_behind(dead_before, returns) then
            perform leat_core.raise_floor(channel);
        end if;
        times[q] := clock_timestamp() - began;
    end loop;
end
$$;
