-- View snapshots limit how much of the log a query about the past has to replay. The log is cut into spans of a fixed
-- replay cost (weight), and a snapshot records what the queues held at the end of each span. doc.go has the design.
--
-- A snapshot is computed from the previous one and the events since, never from the live views. So the same code can
-- follow new events or backfill an existing log, and it stores only what has changed. This file writes snapshots,
-- snapshots_replay.sql and snapshots_read.sql read them, and snapshots_verify.sql checks them.

-- Takes the next snapshot and returns its position, or null if none is due. One is due after a stretch of the log whose
-- replay cost reaches weight, at the end of each partition, and at upto, which is also the last position that the
-- function considers.
create function leat_core.take_snapshot(upto bigint default null, weight integer default 32768) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    base  leat.snapshots;
    taken leat.snapshots;
    span  record;
begin
    perform leat_core.need_read_committed('A view snapshot');
    perform pg_advisory_xact_lock(leat_core.lock_class('snapshots'), 1);
    perform from only leat.events; -- this lock keeps retention from replacing a partition
    base := leat_core.snapshot_before(null);
    base.position := coalesce(base.position, 0);
    -- Remove unusable snapshot data after base. It is left over if retention has overtaken the snapshots, or a user has
    -- deleted the last ones.
    if greatest((select max(s.position) from leat.snapshots s), (select max(c.since) from leat.snapshot_chunks c)) > base.position then
        perform leat_core.drop_snapshots(base.position + 1);
    end if;
    taken.position := leat_core.span_end(base.position, upto, weight << coalesce(base.stretch, 0));
    if taken.position is null then
        return null;
    end if;
    span := leat_core.write_chunks(base.position, taken.position);
    taken := leat_core.snapshot_lists(taken.position);
    taken.known_from := coalesce(base.known_from, (select b.event from leat.log_begin b), 0);
    taken.earliest := span.earliest;
    -- Take snapshots further apart if they are large: messages that arrive and leave between two snapshots take no
    -- space.
    taken.stretch := least(3, greatest(0, coalesce(base.stretch, 0) + case when span.share > 0.05 then 1 else -1 end));
    insert into leat.snapshots select taken.*;
    return taken.position;
end
$$;

-- Returns the end of the span that begins after a position, or null if the log is not
-- yet complete that far. The weight of a span is what it costs to replay: 1 for each position from its first event on,
-- and 1 for each message that an event names.
create function leat_core.span_end(after bigint, upto bigint, weight integer) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    settled bigint := leat_core.settled_position();
    open    record;
    last    bigint;
    first   bigint;
begin
    select min(p.low) as low, min(p.high) as high into open from leat_core.open_partitions() p where p.high > after + 1;
    -- Stop at the end of the partition at the latest. Retention drops whole partitions, so this ensures that the
    -- retained log always starts just after a snapshot.
    last := least(upto, open.high - 1, (select min(c.high) - 1 from leat.closed_partitions c where c.high > after + 1),
        (select b.first_position - 1 from leat.log_begin b where b.first_position > after + 1));
    if (least(last, settled) > after) is not true then
        return null;
    end if;
    if (open.low <= after + 1) is not true then -- check for gaps only if needed, because that opens every partition
        if exists (select from leat_core.gaps() g where g.high > after and g.low <= last and g.restored is null) then
            return null;
        end if;
    end if;
    select w.position into first
    from leat_core.walk('select e.position from leat.events e where e.position >= $1 and e.position < $2 order by e.position limit 1',
        array[int8range(after + 1, least(last, settled) + 1)]) w (position bigint);
    last := least(last, first + weight - 1);
    return coalesce((
        select min(w.position)
        from leat_core.walk($q$
            select s.position
            from (
                select e.position, e.position - $1 + sum(cardinality(e.message_ids)
                    + case when e.message_ranges is null then 0 else (select coalesce(sum(upper(r) - lower(r)), 0)::integer from unnest(e.message_ranges) r) end)
                    over (order by e.position rows unbounded preceding) as weight
                from leat.events e
                where e.position >= $1 and e.position < $2 and cardinality(e.message_ids) >= 0 -- an IS NOT NULL test would let the planner choose another index
            ) s
            where s.weight >= $3
            order by s.position
            limit 1
        $q$, case when first is null then '{}' else array[int8range(first, least(last, settled) + 1)] end, weight) w (position bigint)),
        -- A long range without events triggers a snapshot too, so that the distance to the last snapshot shows whether
        -- one is due.
        case when last <= settled or settled - after >= 2::bigint * weight then least(last, settled) end);
end
$$;

-- Summarizes a span by channel: the earliest time of its events, and a low estimate
-- of their size. published has the positions of its publishes, or is null if they may lie in several partitions.
-- only_grew means that all its events are such publishes, without a delay.
create function leat_core.survey_span(after bigint, upto bigint)
returns table (channel_id integer, earliest timestamptz, bytes bigint, published bigint[], only_grew boolean)
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off as $$
    select min(s.channel_id), min(s.earliest), sum(s.bytes)::bigint, case when count(*) = 1 then min(s.published) end, count(*) = 1 and bool_and(s.only_grew)
    from leat_core.walk($q$
        select e.channel_id, min(e.at), sum(100 + coalesce(pg_column_size(e.payload), pg_column_size(e.message_ids), 0)),
            coalesce(array_agg(e.position) filter (where e.kind = 'message.published'), '{}'),
            bool_and(e.kind = 'message.published' and (e.due_at > e.at) is not true)
        from leat.events e
        where e.position >= $1 and e.position < $2
        group by 1
    $q$, leat_core.parts(after, upto)) s (channel_id integer, earliest timestamptz, bytes bigint, published bigint[], only_grew boolean)
    group by s.channel_id
$$;

-- Returns the ascending ids above "after" of the messages that were published or copied to some queues in a span, and not
-- acked in it. An ack is final, so a replay can skip the other arrivals. Returns null if at most a quarter were acked,
-- because leaving them out would save less than it costs. published has the span's publishes, if the caller knows them.
-- kinds: arrives + message.acked
create function leat_core.unacked_arrivals(after bigint, upto bigint, channels integer[], published bigint[] default null) returns bigint[]
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    acked   bigint[];
    arrived bigint[];
begin
    if channels = '{}' or upto - after > 1000000 then -- a longer range would need too much memory
        return null;
    end if;
    with batches as materialized (
        select *
        from leat_core.walk($q$
            select e.kind = 'message.acked', e.message_ids from leat.events e
            where e.channel_id = any ($3) and e.position >= $1 and e.position < $2 and e.message_ids is not null and e.kind in ('message.acked', 'message.copied')
        $q$, leat_core.parts(after, upto), channels) w (is_ack boolean, ids bigint[])
        where after < any (w.ids)
    )
    select array(select unnest(b.ids) from batches b where b.is_ack order by 1), array(select unnest(b.ids) from batches b where not b.is_ack)
    into acked, arrived;
    if published is null and acked <> '{}' then
        published := array(select unnest(w.ids) from leat_core.walk($q$
            select array_agg(e.position) from leat.events e where e.position >= $1 and e.position < $2 and e.kind = 'message.published' and e.channel_id = any ($3)
        $q$, leat_core.parts(after, upto), channels) w (ids bigint[]));
    end if;
    arrived := published || arrived;
    if 4 * cardinality(acked) <= cardinality(arrived) then
        return null;
    end if;
    return array(select a.id from (select unnest(arrived)) a (id) where a.id > after and acked[width_bucket(a.id, acked)] is distinct from a.id order by 1);
end
$$;

-- Returns the messages that the events in a range of the log have added, changed or removed, as leat_core.replay does.
create function leat_core.span_changes(after bigint, upto bigint, channels integer[] default null, unacked bigint[] default null)
returns setof leat.snapshot_message
language sql stable as $$ -- runs under its callers' settings
    with deleted as materialized (
        select e.channel_id from leat_core.rare_log('{channel.deleted}', after, upto) e
    )
    select r.* from leat_core.replay(after, upto, channels, states => '{}', unacked => unacked) r where r.channel_id <> all (array(table deleted))
    union all
    select r.id, r.origin, r.copied, r.changed, r.delivered, r.recovered, r.due_at, r.channel_id, r.attempts, null::smallint, r.priority, r.chunk, r.until
    from leat_core.replay(after, after, array(table deleted)) r
    where exists (table deleted)
$$;

-- Stores the changes of a span. Returns its earliest event time, and the bytes
-- written as a fraction of the span's size.
create function leat_core.write_chunks(after bigint, upto bigint, out earliest timestamptz, out share numeric)
language plpgsql set search_path = '' set work_mem = '8MB' set enable_seqscan = off set enable_sort = off set plan_cache_mode = force_generic_plan as $$
declare
    whole   boolean := not exists (select from leat.log_begin b where b.first_position > after + 1);
    written tid[];
    bytes   numeric;
begin
    with span as materialized (
        select * from leat_core.survey_span(after, upto)
    ), queues as materialized ( -- a queue that has only grown needs no replay, which saves most of the work
        select s.channel_id, s.published, whole and s.only_grew as only_grew
        from span s
        where (select c.kind from leat.channels c where c.id = s.channel_id) = 'queue'
    ), replayed as materialized (
        select coalesce(array_agg(q.channel_id), '{}') as ids,
            case when bool_and(q.published is not null) then array(select unnest(p.published) from queues p where not p.only_grew) end as published
        from queues q
        where not q.only_grew
    ), changes as materialized (
        select x.*
        from (select r.ids, leat_core.unacked_arrivals(after, upto, r.ids, r.published) from replayed r offset 0) q (ids, unacked),
            leat_core.span_changes(after, upto, q.ids, q.unacked) x
    ), ended as (
        update leat.snapshot_chunks c
        set (until, untils) = (
            select max(u.until), case when min(u.until) < max(u.until) then array_agg(u.until) end
            from (select case when e.ids[width_bucket(m.id, e.ids)] = m.id then upto else m.until end as until from leat_core.unpack(c) m offset 0) u)
        from (select x.chunk, array_agg(x.id order by x.id) as ids from changes x where x.chunk is not null group by x.chunk) e
        where c.ctid = e.chunk
        returning c.ctid as tid
    ), grouped as ( -- group messages that use the same optional arrays and have ids close enough for deltas
        select x.channel_id, x.state, array_agg(x.id) as ids,
            array_agg(x.id - x.origin) filter (where x.origin is not null) as origins,
            array_agg(x.copied) filter (where x.origin is not null) as copied,
            array_agg(x.changed) filter (where x.changed is not null) as changed,
            array_agg(x.delivered) filter (where x.state = $IN_FLIGHT) as delivered,
            array_agg(x.recovered) filter (where x.recovered is not null) as recovered,
            array_agg(x.attempts) filter (where x.changed is not null) as attempts,
            array_agg(x.priority) filter (where x.priority is not null) as priorities,
            array_agg(x.due_at) filter (where x.state = $DELAYED) as due_ats
        from (select * from changes x where x.state is not null order by x.id) x
        group by x.channel_id, x.state, x.id >> 30, x.origin is null, x.changed is null, x.recovered is null, x.priority is null
        union all
        select q.channel_id, 0, q.published, null, null, null, null, null, null, null, null from queues q where q.only_grew
    ), begun as (
        insert into leat.snapshot_chunks (since, until, first_id, last_id, channel_id, state, skips, origins, copied, changed, delivered, recovered,
            attempts, priorities, due_ats)
        select upto, 9223372036854775807, r.first_id, r.last_id, g.channel_id, g.state,
            array(select (u.id - r.first_id - u.n + 1)::integer from unnest(g.ids[s.low:s.high]) with ordinality u (id, n)),
            g.origins[s.low:s.high], g.copied[s.low:s.high], g.changed[s.low:s.high], g.delivered[s.low:s.high], g.recovered[s.low:s.high],
            g.attempts[s.low:s.high], g.priorities[s.low:s.high], g.due_ats[s.low:s.high]
        from grouped g,
            lateral (select n, n + 999 from generate_series(1, cardinality(g.ids), 1000) n) s (low, high),
            lateral (select min(i), max(i) from (select unnest(g.ids[s.low:s.high])) u (i)) r (first_id, last_id)
        returning ctid as tid
    )
    select array(table ended union all table begun), min(s.earliest), sum(s.bytes) into written, earliest, bytes from span s;
    -- Compute the size of the snapshot relative to the log range that it covers, reading the rows back for their
    -- compressed size. Rows that were only marked as ended do not count, and the range counts as at least 200 kB.
    -- Otherwise a purge, which takes few bytes in the log, would inflate the ratio and delay the next snapshot.
    share := (
        select sum(200 + (select sum(s) from unnest(array[pg_column_size(c.skips), pg_column_size(c.untils), pg_column_size(c.origins),
            pg_column_size(c.copied), pg_column_size(c.changed), pg_column_size(c.delivered), pg_column_size(c.attempts), pg_column_size(c.due_ats)]) s))
        from leat.snapshot_chunks c
        where c.ctid = any (written) and c.until = 9223372036854775807) / greatest(bytes, 200000);
end
$$;

-- Returns a snapshot row with only its position and its lists of channels and circuits. To limit their overhead, long
-- lists are omitted until the log has grown by one position per byte of the lists.
create function leat_core.snapshot_lists(upto bigint) returns leat.snapshots
language plpgsql stable set search_path = '' as $$
declare
    since leat.snapshots := leat_core.lists_before(upto);
    taken leat.snapshots := since;
begin
    if not exists (select from leat.log_begin b where b.first_position - 1 > upto) then
        taken.channels := leat_core.living_channels(upto, since);
        if leat_core.circuits_changed(upto, since) then
            select array_agg(k.position order by k.position), array_agg(k.changed_at order by k.position), array_agg(k.message_id order by k.position)
            into taken.circuit_events, taken.circuit_times, taken.circuit_messages
            from leat_core.circuit_changes(upto, taken.channels, since) k;
        end if;
    end if;
    if pg_column_size(taken) > 1000 + upto - since.position then
        taken := null;
    end if;
    taken.position := upto;
    return taken;
end
$$;

-- Reports whether any circuit may have changed state between the given snapshot and a log position.
create function leat_core.circuits_changed(upto bigint, since leat.snapshots) returns boolean
language sql stable set search_path = '' as $$
    select since.position is null or exists (select from leat_core.rare_log('{circuit.opened,circuit.half_opened,circuit.closed}', since.position, upto))
$$;

-- Removes the snapshots from a position on. leat_core.take_snapshot then continues after the last one that is left.
create function leat_core.drop_snapshots(first bigint) returns void
language plpgsql set search_path = '' as $$
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('snapshots'), 1);
    delete from leat.snapshots s where s.position >= first or first = 0;
    delete from leat.snapshot_chunks c where c.since >= first or first = 0;
    update leat.snapshot_chunks c
    set until = 9223372036854775807,
        untils = case when first > any (c.untils) then array(select case when u < first then u else 9223372036854775807 end from unnest(c.untils) u) end
    where c.until >= first and (c.until < 9223372036854775807 or c.untils is not null);
end
$$;

-- Removes at most page rows of each table that only describe moments before the log begins. Returns whether there may be more.
create function leat_core.prune_snapshots(page integer) returns boolean
language sql set search_path = '' as $$
    with first as materialized ( -- the snapshot at the start of the log; until it exists, the earlier ones are needed
        select s.position from leat.snapshots s, leat.log_begin b where s.position = b.first_position - 1
    ), snapshots as (
        delete from leat.snapshots s
        where s.ctid = any (array(select x.ctid from leat.snapshots x where x.position < (table first) limit page for update skip locked))
        returning 1
    ), chunks as (
        delete from leat.snapshot_chunks c
        where c.ctid = any (array(
            select x.ctid from leat.snapshot_chunks x where x.since < (table first) and x.until <= (table first) limit page for update skip locked))
        returning 1
    )
    select greatest((select count(*) from snapshots), (select count(*) from chunks)) >= page
$$;
