-- Returns the position of the snapshot from which to replay the given queues up to a position, or 0 to start from
-- scratch. Returns null if the caller should compute them without snapshots (leat_core.fold): either events are
-- missing, or a checkpoint is much closer because the snapshots are still being backfilled.
create function leat_core.replay_base(upto bigint, queues integer[]) returns bigint
language plpgsql stable set search_path = '' as $$
declare
    base leat.snapshots := leat_core.snapshot_before(upto);
begin
    if exists (select from leat.log_gaps g where g.low <= upto)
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
-- Most of a backlog is in snapshot chunks (packed rows of messages) that nothing has changed, and these are not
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
-- it.
--
-- The column "gone" means that retention has since dropped events of the message, so its other columns are incomplete.
create function leat_core.messages_at(
    upto bigint, moment timestamptz, queues integer[], ids int8range default '(,)', shown_as smallint default null, most bigint default null,
    base bigint default null
) returns table (
    id bigint, channel_id integer, state smallint, rank smallint, routing_key text, deliveries integer, delivery bigint, due_at timestamptz,
    expires_at timestamptz, owner text, cause jsonb, died_at timestamptz, origin bigint, headers jsonb, shown smallint, gone boolean)
language plpgsql stable set search_path = '' set work_mem = '4MB' set plan_cache_mode = force_custom_plan
set enable_seqscan = off set enable_bitmapscan = off set enable_nestloop = off set enable_mergejoin = off as $$
#variable_conflict use_column
declare
    parts int8range[] := leat_core.parts(0, upto);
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
    return query
    with held as materialized (
        select r.*, s.shown
        from leat_core.replay(base, upto, queues, ids, leat_core.states_shown_as(shown_as)) r,
            lateral (select case when r.state = $DELAYED and r.due_at <= moment then $READY::smallint else r.state end) s (shown)
        where s.shown = coalesce(shown_as, s.shown)
        order by r.id
        limit most
    ), places as ( -- event positions in batches, to limit the size of the arrays
        select array_agg(p.position) as positions
        from (
            select p.position, row_number() over (order by p.position) / 5000 as n
            from (select distinct unnest(array[coalesce(h.copied, h.id), h.changed, h.delivered, h.recovered]) as position from held h) p
            where p.position is not null
        ) p
        group by p.n
    ), events as materialized (
        select e.*
        from places p, leat_core.walk($q$
            select e.position, e.at, e.due_at, e.expires_at, e.actor, e.routing_key,
                coalesce(case when e.kind = 'message.published' then (e.data ->> 'priority')::integer end, e.priority, 0),
                case when e.kind = 'message.dead_lettered' then e.data - 'stack' end, case when e.kind = 'message.copied' then e.headers end,
                case when e.kind = 'message.copied' then e.message_ids end, case when e.kind = 'message.copied' then e.data -> 'keys' end
            from leat_core.events_in($1, $2) e
            where e.position = any ($3)
        $q$, array(select r from unnest(parts) r where r @> any (p.positions)), p.positions)
            e (position bigint, at timestamptz, due_at timestamptz, expires_at timestamptz, actor text, routing_key text, priority integer,
                cause jsonb, headers jsonb, copies bigint[], keys jsonb)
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

-- Returns the channels that existed at a position, in order. Without a snapshot to start from, it reads all
-- channels that ever existed, and all later deletions.
create function leat_core.living_channels(upto bigint, since leat.snapshots) returns integer[]
language plpgsql stable set search_path = '' as $$
begin
    if since.position is null then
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
    return leat_core.living_channels(upto, case when not exists (select from leat.log_gaps) then leat_core.lists_before(upto) end);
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
