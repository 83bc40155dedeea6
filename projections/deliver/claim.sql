-- Returns the headers and payload that a delivery includes for a message, with the headers in extra overriding its own.
-- The planner inlines this function and the next five.
create function leat_core.delivery_content(own jsonb, body bytea, extra jsonb) returns table (headers text, payload bytea)
language sql stable as $$
    select case
            when extra is not null then (coalesce(own, '{}') || extra)::text
            when octet_length(body) + coalesce(pg_column_size(own), 0) <= 8192 then own::text end,
        case when octet_length(body) + coalesce(pg_column_size(own), 0) <= 8192 then body end
$$;

-- Reads the payload and headers to deliver from a message's original publish event. It searches only the active (not
-- yet closed) partitions of the log.
create function leat_core.contents(origin bigint, extra jsonb)
returns table (at timestamptz, channel_id integer, content_type text, headers text, payload bytea, causes jsonb)
language sql stable as $$
    select e.at, e.channel_id, e.content_type, c.headers, c.payload, e.data -> 'causedBy'
    from leat_core.active_events() e, leat_core.delivery_content(e.headers, e.payload, extra) c
    where e.position = origin
    offset 0
$$;

-- Returns the messages of the given deliveries, in order. deliveries must be ascending; n is the index into it.
create function leat_core.delivered(deliveries bigint[])
returns table (n integer, id bigint, origin bigint, extra jsonb, routing_key text, rank smallint, attempt integer, mark leat.mark)
language sql stable as $$
    select width_bucket(r.delivery, delivered.deliveries), i.id, coalesce(i.origin, i.id), r.headers, coalesce(r.routing_key, i.key), r.rank, r.deliveries,
        r.mark
    from leat.queue_runs r
    cross join lateral (select unnest(r.ids) as id, unnest(r.origins) as origin, unnest(r.keys) as key) i
    where r.delivery = any (delivered.deliveries) and r.state = $IN_FLIGHT
    order by 1, r.rank, i.id
$$;

-- Returns the same with the contents, which may be in older, closed partitions of the log.
create function leat_core.delivered_from_any_partition(deliveries bigint[])
returns table (n integer, id bigint, origin bigint, routing_key text, rank smallint, attempt integer, mark leat.mark,
    at timestamptz, content_type text, headers text, payload bytea, channel_id integer, causes jsonb)
language sql stable as $$
    select m.n, m.id, m.origin, m.routing_key, m.rank, m.attempt, m.mark, m.at, m.content_type, e.headers, e.payload, m.channel_id, m.causes
    from rows from (leat_core.delivered(deliveries), leat_core.contents_at(array(select o.origin from leat_core.delivered(deliveries) o))) m
    cross join lateral leat_core.delivery_content(m.headers, m.payload, m.extra) e
    where m.at is not null
$$;

-- Returns the lease that a consumer gets, if it wants this one (null: the queue's).
create function leat_core.lease_of(queue leat.channels, wanted interval) returns interval
language sql immutable as $$
    select least(coalesce(wanted, queue.lease), nullif(queue.processing_timeout, '0'))
$$;

-- Returns the time of a delivery. Other transactions may have published its messages, or made them ready, since the pick read
-- the clock. The log must not date the delivery before that, nor after an expiry that the pick has already judged.
create function leat_core.delivery_time(first_expiry timestamptz) returns timestamptz
language sql as $$
    select least(clock_timestamp(), first_expiry - interval '1 microsecond')
$$;

-- Puts picked messages in flight. The other arrays have an element for each request that the picks name. If a run has to be
-- split, its row keeps the last part, whether picked or not. Every other part gets a new row.
create function leat_core.lease_picks(picks leat.pick[], delivery_ids bigint[], lease_ends timestamptz[], consumers text[]) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    pick          leat.pick;
    parts         integer := 0; -- number of picks that stop short of the last message of their run
    partial_picks leat.pick[];  -- the last picked slice of each run that is only partly claimed
begin
    foreach pick in array picks loop
        if pick.start > 1 then
            partial_picks := trim_array(partial_picks, 1);
        end if;
        if pick.upto < pick.size then
            parts := parts + 1;
            partial_picks := partial_picks || pick;
        end if;
    end loop;
    if parts > 0 then
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, expires_at, ids, origins, headers,
            delivery, due_at, owner, deliveries, keys, mark)
        select r.channel_id, r.fifo, r.ids[p.start], $IN_FLIGHT, r.rank, r.routing_key, r.expires_at, r.ids[p.start:p.upto], r.origins[p.start:p.upto],
            r.headers, delivery_ids[p.request], lease_ends[p.request], consumers[p.request], r.deliveries + 1, r.keys[p.start:p.upto], r.mark
        from unnest(picks) p
        join leat.queue_runs r on r.ctid = p.tid
        where p.upto < p.size;
    end if;
    if parts < cardinality(picks) then
        update leat.queue_runs r
        set ids = r.ids[p.start:], origins = r.origins[p.start:], keys = r.keys[p.start:], first_id = r.ids[p.start], state = $IN_FLIGHT,
            delivery = delivery_ids[p.request], deliveries = r.deliveries + 1, due_at = lease_ends[p.request], owner = consumers[p.request], returned = null
        from unnest(picks) p
        where r.ctid = p.tid and p.upto = p.size;
    end if;
    if cardinality(partial_picks) > 0 then
        update leat.queue_runs r
        set ids = r.ids[p.upto + 1:], origins = r.origins[p.upto + 1:], keys = r.keys[p.upto + 1:], first_id = r.ids[p.upto + 1]
        from unnest(partial_picks) p
        where r.ctid = p.tid;
    end if;
end
$$;

-- Delivers messages of one queue to several callers. Request i asks for wants[i] messages, at least one, under a lease
-- of leases[i] (null: the queue's lease). Returns a row for each message, ordered by request and then in queue order.
--
-- To bound memory, a message of more than 8 KiB is returned without headers and payload; commands.largePayloads reads those
-- separately. A copy with headers of its own always includes its headers.
--
-- If there are too few messages, the requests get equal shares, but no smaller than the minimum batch size (grain), so
-- the last ones may get none. This is because the fixed cost of a delivery and its settlement exceeds that of its
-- messages.
--
-- from_ids has a lower bound of the message ids for each rank. It lets the scan skip the dead index entries that pile
-- up while a session holds an old snapshot. Only a call without from_ids is sure to find every message: it starts at
-- the queue's floor, and raises the floor if it still had to skip many dead entries.
--
-- may_stay_open says that the transaction is not the broker's own, so the claim locks no more than it needs.
--
-- If one_per_key[i] is true, request i gets at most one message of each key of a FIFO queue.
create function leat_core.claim(
    queue        integer,
    wants        integer[],
    leases       interval[],
    consumers    text[],
    routing_keys text[],
    from_ids     bigint[],
    grain        integer,
    may_stay_open boolean,
    one_per_key  boolean[] default null
) returns table (
    request      integer,
    delivery     bigint,
    lease_until  timestamptz,
    message_id   bigint,
    origin_id    bigint,
    key          text,
    priority     smallint,
    attempt      integer,
    published_at timestamptz,
    content_type text,
    headers      text,
    payload      bytea,
    published_to integer, -- the channel that the original message was published to
    causes       jsonb,   -- the causedBy ids of the original message
    probe_failed boolean, -- true for a probe whose key's previous probe has failed; otherwise false or null
    mark         leat.mark
)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan -- replanning would cost more than running the function
-- Queue tables swing between empty and full, so the plan must not depend on their statistics.
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off as $$
declare
    known               record;
    channel             leat.channels;
    picks               leat.pick[];
    fifo                record;
    suspect_probes      bigint[];
    now_                timestamptz := clock_timestamp();
    delivery_ids        bigint[];      -- for each request that gets messages: its delivery, which is the position of its event
    lease_ends          timestamptz[]; -- the lease deadline of each delivery
    pick                leat.pick;
    run                 leat.queue_runs;
    turn                record;
    last                text;  -- with key_concurrency: the last routing key that this call delivers from
    round               jsonb; -- and the round of that turn
    floor               record;
    dead_entries_before bigint; -- dead index entries read so far; set if the scan starts at the floor
    done                text;
begin
    select c as channel, exists (select from leat.views_alive) as alive into known
    from leat.channels c
    where c.id = queue and (c.deleted_at is null and c.kind = 'queue') is true;
    if not found then
        raise exception 'The queue with the id % was deleted.', queue using errcode = 'LE002';
    elsif not known.alive then
        perform leat_core.need_views();
    end if;
    channel := known.channel;
    if channel.paused <> '' then
        return;
    end if;

    if from_ids is null or channel.key_concurrency > 0 or channel.priority_ageing > interval '0' then
        dead_entries_before := leat_core.claim_dead_entries();
        floor := leat_core.floor_of(queue);
        from_ids := floor.ids;
    end if;
    if channel.mode <> 'fifo' and (routing_keys is not null or channel.key_concurrency > 0) then
        perform leat_core.unmix_ready(channel, routing_keys, from_ids, wants, not may_stay_open or routing_keys is null);
    end if;
    if channel.mode = 'fifo' then
        fifo := leat_core.pick_fifo(queue, now_, wants, routing_keys, coalesce(from_ids[1], 0), grain, one_per_key);
        picks := fifo.picks;
        suspect_probes := fifo.suspect_probes;
    elsif channel.key_concurrency > 0 then
        turn := leat_core.pick_round_robin(channel, now_, wants, routing_keys, from_ids, floor.delivery, grain);
        picks := turn.picks;
        last := turn.last_key;
        round := turn.data;
    else
        picks := leat_core.pick_standard(channel, now_, wants, routing_keys, from_ids, grain);
    end if;
    if dead_entries_before is not null then
        if channel.mode <> 'fifo' and leat_core.fallback_position(floor.passed) is distinct from floor.fallback then
            -- A transaction that the floor has passed has just ended. The pick may have seen its later messages without the
            -- earlier ones, so start again. In a FIFO queue, the lanes keep the order.
            return query select * from leat_core.claim(queue, wants, leases, consumers, routing_keys, null, grain, may_stay_open, one_per_key);
            return;
        elsif leat_core.floor_is_behind(dead_entries_before, floor.returns) then
            perform leat_core.raise_floor(channel);
        end if;
    end if;
    if picks = '{}' then
        return;
    end if;

    select leat_core.delivery_time(min(r.expires_at)) into now_
    from unnest(picks) p
    join leat.queue_runs r on r.ctid = p.tid;

    done := leat_core.fence();
    if channel.limit_messages + channel.limit_bytes > 0 then
        done := leat_core.subtract_picks(picks, array[queue], case when channel.limit_bytes > 0 then array[queue] end);
    end if;
    -- A pick is a slice of a run for one request. The picks of a run are adjacent, and start at its first message. Each
    -- request's first pick appears in request order.
    foreach pick in array picks loop
        if delivery_ids[pick.request] is null then
            delivery_ids[pick.request] := nextval('leat.position_seq');
            lease_ends[pick.request] := now_ + leat_core.lease_of(channel, leases[pick.request]);
        end if;
    end loop;

    if cardinality(picks) = 1 then
        -- If all messages come from one run, simple statements are enough.
        if pick.upto = pick.size then
            update leat.queue_runs r
            set state = $IN_FLIGHT, delivery = delivery_ids[1], deliveries = r.deliveries + 1, due_at = lease_ends[1], owner = consumers[1], returned = null
            where r.ctid = pick.tid
            returning r.* into run;
        else
            insert into leat.queue_runs as n (channel_id, fifo, first_id, state, rank, routing_key, expires_at, ids, origins, headers,
                delivery, due_at, owner, deliveries, keys, mark)
            select r.channel_id, r.fifo, r.first_id, $IN_FLIGHT, r.rank, r.routing_key, r.expires_at, r.ids[:pick.upto], r.origins[:pick.upto],
                r.headers, delivery_ids[1], lease_ends[1], consumers[1], r.deliveries + 1, r.keys[:pick.upto], r.mark
            from leat.queue_runs r
            where r.ctid = pick.tid
            returning n.* into run;
            update leat.queue_runs r
            set ids = r.ids[pick.upto + 1:], origins = r.origins[pick.upto + 1:], keys = r.keys[pick.upto + 1:], first_id = r.ids[pick.upto + 1]
            where r.ctid = pick.tid;
        end if;
        insert into leat.events (position, at, kind, channel_id, routing_key, actor, delivery, due_at, message_ids, data)
        values (delivery_ids[1], now_, 'message.delivered', queue, last, run.owner, delivery_ids[1], lease_ends[1], run.ids, round);
        return query
        select 1, delivery_ids[1], lease_ends[1], m.id, m.origin, coalesce(m.key, run.routing_key), (9 - run.rank)::smallint, run.deliveries,
            e.at, e.content_type, e.headers, e.payload, e.channel_id, e.causes, m.id = any (suspect_probes), run.mark
        from (select unnest(run.ids) as id, unnest(coalesce(run.origins, run.ids)) as origin, unnest(run.keys) as key) m
        cross join lateral leat_core.contents(m.origin, run.headers) e
        where leat_core.active_from() = 1 or leat_core.active_from() <= all (coalesce(run.origins, run.ids));
    else
        done := leat_core.lease_picks(picks, delivery_ids, lease_ends, consumers);

        -- The messages are sorted before the payloads are read, so that payloads are copied only once.
        return query
        with messages as materialized (
            select * from leat_core.delivered(delivery_ids)
        ), logged as (
            insert into leat.events (position, at, kind, channel_id, routing_key, actor, delivery, due_at, message_ids, data)
            select delivery_ids[m.n], now_, 'message.delivered', queue, last, consumers[m.n], delivery_ids[m.n], lease_ends[m.n],
                array_agg(m.id order by m.rank, m.id), round
            from messages m
            group by m.n
        )
        select m.n, delivery_ids[m.n], lease_ends[m.n], m.id, m.origin, m.routing_key, (9 - m.rank)::smallint, m.attempt,
            e.at, e.content_type, e.headers, e.payload, e.channel_id, e.causes, m.id = any (suspect_probes), m.mark
        from messages m
        cross join lateral leat_core.contents(m.origin, m.extra) e
        where leat_core.active_from() = 1 or not exists (select from messages o where o.origin < leat_core.active_from());
    end if;

    if not found then -- some payloads are in older, closed partitions of the log
        return query
        select m.n, delivery_ids[m.n], lease_ends[m.n], m.id, m.origin, m.routing_key, (9 - m.rank)::smallint, m.attempt,
            m.at, m.content_type, m.headers, m.payload, m.channel_id, m.causes, m.id = any (suspect_probes), m.mark
        from leat_core.delivered_from_any_partition(delivery_ids) m;
    end if;
end
$$;
