-- Returns the position of the snapshot from which to replay the given queues up to a position, or 0 to start from
-- scratch. Returns null if the caller should compute them without snapshots (leat_core.fold): either events are
-- missing, or a checkpoint is much closer because the snapshots are still being backfilled.
create function leat_core.replay_base(upto bigint, queues integer[]) returns bigint
language plpgsql stable set search_path = '' as $$
declare
    base leat.snapshots := leat_core.snapshot_before(upto);
begin
    if exists (select from leat_core.gaps() g where g.low <= upto and (g.restored <= upto) is not true)
        or exists (
            select from leat.log_begin b, leat.channels c
            where upto < coalesce(base.known_from, b.event) and c.id = any (queues) and c.epoch < b.first_position)
        or exists (select from leat.checkpoints c where c.position between coalesce(base.position, 0) + 1000000 and upto and upto >= all (c.included))
    then
        return null;
    end if;
    return coalesce(base.position, 0);
end
$$;

-- Counts the messages that some queues held at a position, in groups that share a state. id is the lowest of a group.
-- Most of a backlog is in snapshot chunks that nothing has changed, and these are not
-- unpacked.
create function leat_core.counts_at(upto bigint, queues integer[])
returns table (channel_id integer, state smallint, due_at timestamptz, attempts integer, delivery bigint, id bigint, messages bigint)
language plpgsql stable set search_path = '' set work_mem = '4MB' set enable_seqscan = off set enable_bitmapscan = off as $$
#variable_conflict use_column
declare
    base bigint := leat_core.replay_base(upto, queues);
begin
    if base is null then
        return query select f.channel_id, f.state, f.due_at, f.deliveries, f.delivery, f.id, 1::bigint from leat_core.fold(true, false, upto, queues) f;
        return;
    end if;
    return query
    with replayed as materialized (
        select * from leat_core.replay(base, upto, queues, states => '{$DELAYED,$IN_FLIGHT}')
    ), changed as materialized (
        select r.chunk, array_agg(r.id order by r.id) as ids from replayed r where r.chunk is not null group by r.chunk
    )
    select r.channel_id, r.state, r.due_at, r.attempts, r.delivered, r.id, 1 from replayed r where r.state is not null
    union all
    select c.channel_id, c.state, null, null, null, n.*
    from leat.snapshot_chunks c
    left join changed x on x.chunk = c.ctid
    cross join lateral (
        select c.first_id, cardinality(c.skips) where c.untils is null and x.ids is null
        union all
        select min(m.id), count(*)
        from leat_core.unpack(c) m
        where (c.untils is not null or x.ids is not null) and m.until > base and x.ids[width_bucket(m.id, x.ids)] is distinct from m.id
    ) n
    where c.ctid = any (array(select k.tid from unnest(queues) q (id), leat_core.chunks_at(base, q.id, '(,)') k where k.state in ($READY, $DEAD)));
end
$$;

-- Returns the stored states that may be displayed as the given state: a delayed message is shown as ready once it is
-- due.
create function leat_core.states_shown_as(shown smallint) returns smallint[]
language sql immutable as $$
    select case when shown is null then '{$READY,$DELAYED,$IN_FLIGHT,$DEAD}' when shown = $READY then '{$READY,$DELAYED}' else array[shown] end
$$;

-- Estimates where a page ends: the id up to which the queue held the wanted number of messages after the cursor, or
-- null for no bound. A page replays only these ids.
create function leat_core.page_end(upto bigint, queue integer, after bigint, shown smallint, wanted bigint) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    base  bigint := leat_core.replay_base(upto, array[queue]);
    width bigint := 4 * wanted;
    last  bigint;
begin
    while last is null and after < base loop -- the index is unordered, so widen the range step by step
        select min(c.first_id) - 1 into last
        from (
            select c.first_id, sum(cardinality(c.skips)) over (order by c.first_id rows between unbounded preceding and 1 preceding) as before
            from (
                select c.first_id, c.skips
                from leat_core.chunks_at(base, queue, int8range(after + 1, after + 1 + width)) c
                where c.first_id > after and c.state = any (leat_core.states_shown_as(shown))
                order by c.first_id
                limit wanted + 1
            ) c
        ) c
        where c.before >= wanted;
        exit when width >= base - after;
        width := width * 8;
    end loop;
    return last;
end
$$;

-- Returns the messages that the given queues held at a log position, with the same columns as leat_core.fold. A delayed
-- message that was due by the given moment is shown as ready. If the argument "most" is set, the result may be
-- truncated to that many messages. "base" names the snapshot to replay from; by default leat_core.replay_base chooses
-- it. A filter lets the function leave out, at little cost, most messages that do not match it; the caller has to apply it
-- again. Only its conditions on dead letters take effect before "most".
--
-- The column "gone" means that retention has since dropped events of the message, so its other columns are incomplete.
create function leat_core.messages_at(
    upto bigint, moment timestamptz, queues integer[], ids int8range default '(,)', shown_as smallint default null, most bigint default null,
    base bigint default null, filter leat.dead_filter default null
) returns table (
    id bigint, channel_id integer, state smallint, rank smallint, routing_key text, deliveries integer, delivery bigint, due_at timestamptz,
    expires_at timestamptz, owner text, cause jsonb, died_at timestamptz, origin bigint, headers jsonb, shown smallint, gone boolean)
language plpgsql stable set search_path = '' set work_mem = '4MB' set plan_cache_mode = force_custom_plan
set enable_seqscan = off set enable_bitmapscan = off set enable_nestloop = off set enable_mergejoin = off as $$
#variable_conflict use_column
declare
    among   int8multirange := filter.ids;
    deaths  boolean := num_nonnulls(filter.reason, filter.detail, filter.error_class, filter.died_after, filter.died_before) > 0;
    unacked bigint[];
begin
    base := coalesce(base, leat_core.replay_base(upto, queues));
    if base is null then
        return query
        select f.id, f.channel_id, f.state, f.rank, f.routing_key, f.deliveries, f.delivery, f.due_at, f.expires_at, f.owner, f.cause, f.died_at,
            f.origin, f.headers, s.shown, false
        from leat_core.fold(true, false, upto, queues) f,
            lateral (select case when f.state = $DELAYED and f.due_at <= moment then $READY::smallint else f.state end) s (shown)
        where f.id <@ ids and s.shown = coalesce(shown_as, s.shown);
        return;
    end if;
    if filter.routing_key is not null then
        among := (select range_agg(leat_core.ids_with_key(base, upto, q.id, ids, filter.routing_key)) from unnest(queues) q (id));
    end if;
    ids := ids * coalesce(range_merge(among), ids);
    if among is null and ids @> upto then -- the replay would read all arrivals since the snapshot
        unacked := leat_core.unacked_arrivals(greatest(base, lower(ids) - 1), upto, queues);
    end if;
    return query
    with replayed as materialized (
        select r.*, s.shown
        from leat_core.replay(base, upto, queues, ids, leat_core.states_shown_as(shown_as), among,
                case shown_as when $READY then tstzrange(null, moment, '(]') when $DELAYED then tstzrange(moment, null, '()') end, unacked) r,
            lateral (select case when r.state = $DELAYED and r.due_at <= moment then $READY::smallint else r.state end) s (shown)
        where s.shown = coalesce(shown_as, s.shown) and (among is null or among @> r.id)
    ), held as materialized (
        select r.*
        from replayed r
        left join leat_core.events_within(leat_core.close_gaps(array(select distinct d.changed from replayed d where d.state = $DEAD))) e
            on deaths and e.position = r.changed
        where e.position is null or leat_core.death_matches(e.cause, e.at, filter)
        order by r.id
        limit most
    ), events as materialized (
        select e.*
        from (
            select array_agg(p.position) as positions -- in batches, to limit the size of the arrays
            from (
                select p.position, row_number() over (order by p.position) / 5000 as n
                from (select distinct unnest(array[coalesce(h.copied, h.id), h.changed, h.delivered, h.recovered]) as position from held h) p
                where p.position is not null
            ) p
            group by p.n
        ) p, leat_core.events_within(leat_core.close_gaps(p.positions)) e
    ), arrivals as (
        select i.id, e.expires_at, e.priority, coalesce(e.routing_key, i.key) as routing_key, e.headers
        from events e, rows from (unnest(coalesce(e.copies, array[e.position])), jsonb_array_elements_text(e.keys)) i (id, key)
    ), changes as materialized (
        select e.position, e.at, e.due_at, e.expires_at, e.actor, e.cause from events e
    )
    select h.id, h.channel_id, h.state, (9 - coalesce(h.priority, a.priority, 0))::smallint, coalesce(a.routing_key, ''), h.attempts,
        case when h.state = $DEAD then h.changed else h.delivered end, coalesce(h.due_at, c.due_at),
        case when h.state = $DEAD then null when h.recovered is null then a.expires_at else r.expires_at end,
        d.actor, c.cause, case when h.state = $DEAD then c.at end, h.origin, a.headers, h.shown,
        a.id is null or num_nulls(c.position, d.position, r.position) > num_nulls(h.changed, h.delivered, h.recovered)
    from held h
    left join arrivals a on a.id = h.id
    left join changes c on c.position = h.changed
    left join changes d on d.position = h.delivered
    left join changes r on r.position = h.recovered;
end
$$;

-- Returns ranges that cover the given positions. It joins those that are close, because a scan is cheaper than lookups.
create function leat_core.close_gaps(positions bigint[]) returns int8multirange
language sql immutable as $$
    select range_agg(int8range(lower(r), upper(r) - 15)) from unnest((select range_agg(int8range(p, p + 16)) from unnest(positions) p)) r
$$;

-- Returns what leat_core.messages_at needs of the events in the given ranges. With a key, it leaves out most events that
-- have another one. The low estimate of its rows keeps callers from clearing large hash tables for a short page.
create function leat_core.events_within(ranges int8multirange, key text default null) returns table (
    "position" bigint, channel_id integer, at timestamptz, due_at timestamptz, expires_at timestamptz, actor text, routing_key text, priority integer,
    cause jsonb, headers jsonb, copies bigint[], keys jsonb)
language sql stable rows 1 set search_path = '' set enable_nestloop = on as $$
    select *
    from leat_core.walk($q$
        select e.position, e.channel_id, e.at, e.due_at, e.expires_at, e.actor, e.routing_key,
            coalesce(case when e.kind = 'message.published' then (e.data ->> 'priority')::integer end, e.priority, 0),
            case when e.kind = 'message.dead_lettered' then e.data - 'stack' end, case when e.kind = 'message.copied' then e.headers end,
            case when e.kind = 'message.copied' then e.message_ids end, case when e.kind = 'message.copied' then e.data -> 'keys' end
        from unnest($3 * int8multirange(int8range($1, $2))) r
        cross join lateral (select * from leat_core.events_in($1, $2) e where e.position >= lower(r) and e.position < upper(r) offset 0) e
    $q$ || case when key is null then '' else format($q$where coalesce(e.routing_key, '') = %1$L or e.data -> 'keys' ? %1$L$q$, key) end,
        array(select p from unnest(leat_core.parts(lower(ranges) - 1, upper(ranges) - 1)) p where ranges && p), ranges)
        e (position bigint, channel_id integer, at timestamptz, due_at timestamptz, expires_at timestamptz, actor text, routing_key text,
            priority integer, cause jsonb, headers jsonb, copies bigint[], keys jsonb)
    where ranges <> '{}'
$$;

-- Returns ids that include those of all messages with a routing key that a queue held at a position. It searches only the
-- parts of the log where the snapshot's messages arrived, and the part after the snapshot. Where a search would cost more
-- than looking at each message, or retention has dropped events, it returns all ids.
create function leat_core.ids_with_key(base bigint, upto bigint, queue integer, ids int8range, key text) returns int8multirange
language sql stable set search_path = '' as $$
    with parts as materialized (
        select p.range, c.candidates,
            (select sum(upper(r) - lower(r)) from unnest(c.candidates) r) > 32 * p.messages
                or lower(p.range) < (select b.first_position from leat.log_begin b) as whole
        from (
            select int8range(min(c.first_id), max(greatest(c.last_id, (select max(x) from unnest(c.copied) x))), '[]'), sum(cardinality(c.skips))::integer
            from leat_core.chunks_at(base, queue, ids) c
            group by c.first_id >> 16
            union all
            select int8range(greatest(base + 1, lower(ids), (select c.epoch from leat.channels c where c.id = queue)), null) * int8range(0, upto, '[]'), null
        ) p (range, messages)
        cross join lateral leat_core.key_candidates(key, p.range, p.messages + 1) c (candidates)
    )
    select coalesce(range_agg(f.ids), '{}')
    from (
        select p.range from parts p where p.whole
        union all
        select int8range(i.id, i.id, '[]')
        from leat_core.events_within((select range_agg(p.candidates) from parts p where p.whole is not true), key) e,
            rows from (unnest(coalesce(e.copies, array[e.position])), jsonb_array_elements_text(e.keys)) i (id, key)
        where e.channel_id = queue and coalesce(e.routing_key, i.key, '') = ids_with_key.key
    ) f (ids)
$$;

-- Returns the messages that FIFO queues held at a position and that had been recovered past a circuit, with the time of that.
create function leat_core.admitted_at(upto bigint, queues integer[]) returns table (channel_id integer, routing_key text, id bigint, at timestamptz)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
#variable_conflict use_column
declare
    base bigint := coalesce(leat_core.replay_base(upto, queues), 0);
begin
    return query
    with recoveries as (
        select unnest(c.recovered) as position from unnest(queues) q (id), leat_core.chunks_at(base, q.id, '(,)') c where c.state <> $DEAD
        union
        select e.position from leat_core.queue_events(base, upto, queues, int8range(0, base + 1)) e where e.kind = 'message.recovered'
    ), admitted as materialized (
        select i.id, max(e.at) as at
        from leat_core.closed_events(array(select r.position from recoveries r where r.position is not null order by 1)) e
        cross join lateral (select unnest(e.message_ids) union all select generate_series(lower(r), upper(r) - 1) from unnest(e.message_ranges) r) i (id)
        where e.data ? 'admitted'
        group by i.id
    )
    select m.channel_id, m.routing_key, m.id, a.at
    from admitted a
    join leat_core.messages_at(upto, null, queues,
        filter => row(null, null, null, null, null, null, (select range_agg(int8range(x.id, x.id, '[]')) from admitted x))) m on m.id = a.id
    where m.state <> $DEAD and exists (table admitted);
end
$$;

-- Returns the last snapshot up to a position that has the lists of channels and circuits. If there is none, it returns
-- an empty snapshot at position 0 while the log is complete, and otherwise a row of nulls.
create function leat_core.lists_before(upto bigint) returns leat.snapshots
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
declare
    first bigint := coalesce((select b.first_position - 1 from leat.log_begin b), 0);
    since leat.snapshots;
begin
    select s.* into since from leat.snapshots s where s.channels is not null and s.position between first and upto order by s.position desc limit 1;
    if not found and first = 0 then
        since.position := 0;
    end if;
    return since;
end
$$;

-- Returns the channels that existed at a position, in order. Without a snapshot to start from, or with a gap of the log
-- since that snapshot, it reads all channels that ever existed, and all later deletions.
create function leat_core.living_channels(upto bigint, since leat.snapshots) returns integer[]
language plpgsql stable set search_path = '' as $$
begin
    if since.position is null or exists (select from leat.log_gaps g where g.high > since.position and g.low <= upto) then
        return array(
            select c.id
            from leat.channels c
            where c.epoch <= upto and (c.deleted_at is null or c.id in (select e.channel_id from leat_core.rare_log('{channel.deleted}', upto) e))
            order by c.id);
    end if;
    return array(
        select c.id
        from (
            select unnest(since.channels), true
            union all
            select e.channel_id, e.kind = 'channel.declared' from leat_core.rare_log('{channel.declared,channel.deleted}', since.position, upto) e
        ) c (id, lives)
        group by c.id
        having bool_and(c.lives)
        order by c.id);
end
$$;

-- Returns the channels that existed at a position, or only the given one.
create function leat_core.channels_at(upto bigint, channel integer default null) returns integer[]
language plpgsql stable set search_path = '' as $$
begin
    if channel is not null then
        return array[channel];
    end if;
    return leat_core.living_channels(upto, leat_core.lists_before(upto));
end
$$;

-- Returns the position of the last event with position <= upto and time <= moment, or null. Event times only roughly
-- follow position order, so this searches backwards, skipping any range between two snapshots whose events are all too
-- late.
create function leat_core.position_until(upto bigint, moment timestamptz) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    covered bigint := coalesce((leat_core.snapshot_before(upto)).position, 0);
begin
    return coalesce(
        (select e.position
        from leat_core.walk('select e.position from leat.events e where e.position >= $1 and e.position < $2 and e.at <= $3 order by e.position desc limit 1',
            leat_core.parts(covered, upto, null, true), moment, 1) e (position bigint)),
        (select e.position
        from (select s.position from leat.snapshots s where s.position <= covered and s.earliest <= moment order by s.position desc limit 1) s,
            leat_core.events_before(s.position, 1, moment) e));
end
$$;
