-- Returns the history of each live channel's dedup window. Retention can keep messages longer than the events that
-- changed the window, so log.dropped preserves this history too. If it does not, the catalog supplies the window at the
-- log's beginning.
create function leat_core.dedup_windows(upto bigint default null) returns table (channel_id integer, "position" bigint, at timestamptz, span text)
language sql stable set search_path = '' as $$
    select x.*
    from (
        select e.channel_id, e.position, e.at, e.data ->> 'dedup_window'
        from leat_core.rare_log('{channel.declared,channel.altered}', 0, upto) e
        union all
        select w.*
        from jsonb_to_recordset((select s.data -> 'dedupWindows' from leat_core.dropped_state() s))
            w (channel_id integer, "position" bigint, at timestamptz, span text)
        union all
        select (f.state ->> 'id')::integer, 0, '-infinity', f.state ->> 'dedup_window'
        from leat_core.fold_catalog('channels', (select b.first_position - 1 from leat.log_begin b)) f
        where exists (select from leat_core.dropped_state() s where not s.data ? 'dedupWindows')
    ) x
    join leat.channels c on c.id = x.channel_id and c.deleted_at is null
$$;

-- Compares leat.dedup with the log. A dedup id should last for the window that its channel had at publish time, or the
-- previous window if the publish raced with a change. Returns the ids that differ: message_id and expires_at come from
-- the log, and the column "held" is the stored row.
create function leat_core.dedup_differences() returns table (
    channel_id integer, dedup_id text, message_id bigint, expires_at timestamptz, held leat.dedup, certain boolean)
language plpgsql stable set search_path = '' set work_mem = '4MB' set plan_cache_mode = force_custom_plan set enable_nestloop = off as $$
#variable_conflict use_column
declare
    now_ timestamptz := clock_timestamp(); -- read after the snapshot is taken, so that rows that the sweeper has deleted count as expired
begin
    return query
    with windows as materialized (
        select x.channel_id, int8range(x.position, lead(x.position) over w) as positions, x.at, x.span::interval,
            lag(x.span::interval) over w as previous
        from leat_core.dedup_windows() x
        window w as (partition by x.channel_id order by x.position)
    ), published as (
        select distinct on (1, 2) e.channel_id, e.dedup_id collate "C" as dedup_id, e.position, w.span is not null as known,
            e.at + coalesce(w.span, c.dedup_window) as expires_at,
            case when e.at < w.at + interval '1 min' then e.at + w.previous end as otherwise
        from leat_core.walk($q$
            select e.position, e.channel_id, e.at, e.data ->> 'dedupId' from leat_core.events_in($1, $2) e
            where e.kind = 'message.published' and e.data ? 'dedupId' and not e.data ? 'unroutable'
        $q$, leat_core.parts()) e (position bigint, channel_id integer, at timestamptz, dedup_id text)
        join leat.channels c on c.id = e.channel_id and c.deleted_at is null
        left join windows w on w.channel_id = e.channel_id and w.positions @> e.position
        where w.span is null or e.at + greatest(w.span, w.previous) > now_
        order by 1, 2, e.position desc
    )
    select coalesce(p.channel_id, (h.d).channel_id), coalesce(p.dedup_id, (h.d).dedup_id) collate "default", p.position, p.expires_at, h.d,
        (h.d).message_id is not null or (p.known and (p.otherwise <= now_) is not true)
    from published p
    full join (
        select d from leat.dedup d join leat.channels c on c.id = d.channel_id and c.deleted_at is null where d.expires_at > now_
    ) h on (h.d).channel_id = p.channel_id and (h.d).dedup_id = p.dedup_id
    where case
        when (h.d).message_id is null then p.expires_at > now_
        when (h.d).message_id = p.position then p.known and ((h.d).expires_at in (p.expires_at, p.otherwise)) is not true
        -- A pseudonymized row with no match in the log is not a difference, because erasure removes the dedup id from
        -- the log.
        else p.position is not null or not starts_with((h.d).dedup_id, 'leat-erased:') end;
end
$$;

-- Returns the certain differences. After a step back of the clock, an id that the sweeper has deleted may seem not to have
-- expired yet. It is no difference if later events show that the clock had passed its expiry.
create function leat_core.verify_dedup() returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' as $$
    with differences as materialized (
        select d.* from leat_core.dedup_differences() d where d.certain
    ), ahead as materialized ( -- the events that are dated in the future
        select max(e.position) as position, max(e.at) as at
        from leat_core.walk($q$
            select max(e.position), max(e.at) from leat.events e where e.position >= $1 and e.position < $2 and e.at > now()
        $q$, (select case when count(d.message_id) = 0 then '{}' else leat_core.parts(min(d.message_id) - 1) end from differences d))
            e (position bigint, at timestamptz)
    )
    select coalesce(d.message_id, (d.held).message_id), d.channel_id,
        case when d.message_id is not null then
            jsonb_build_object('table', 'dedup', 'dedup_id', d.dedup_id, 'message_id', d.message_id, 'expires_at', d.expires_at) end,
        to_jsonb(d.held) - '{channel_id,answer}'::text[] || '{"table": "dedup"}'
    from differences d, ahead a
    where ((d.held).message_id is null and d.message_id < a.position and d.expires_at <= a.at) is not true
$$;

-- Returns the stored publish results of the messages with a dedup id in some parts of the log. A result lists a message's
-- copies, and whether an open circuit dead-lettered them; those events are recognized by having the same timestamp as the
-- publish. A message with neither has no result.
create function leat_core.logged_answers(parts int8range[]) returns table (message_id bigint, answer jsonb)
language sql stable set search_path = '' set work_mem = '4MB' set enable_nestloop = off as $$
    with later as materialized (
        select e.*
        from leat_core.walk($q$
            select e.position, e.kind, e.at, e.channel_id, e.message_ids, e.origin_ids from leat.events e
            where e.position >= $1 and e.position < $2 and (e.kind = 'message.copied' or (e.kind = 'message.published' and e.data ?| '{dedupId,dedupScopes}')
                or (e.kind = 'message.dead_lettered' and e.data ->> 'reason' = 'circuit_open'))
        $q$, parts) e (position bigint, kind leat.event_kind, at timestamptz, channel_id integer, message_ids bigint[], origin_ids bigint[])
    ), arrivals as (
        select e.position as origin, e.position as id, e.at, e.channel_id from later e where e.kind = 'message.published'
        union all
        select unnest(e.origin_ids), unnest(e.message_ids), e.at, e.channel_id from later e where e.kind = 'message.copied'
    ), died as (
        select unnest(e.message_ids) as id, e.at, true as dead
        from later e
        where e.kind = 'message.dead_lettered'
    )
    select e.position,
        jsonb_agg(jsonb_strip_nulls(jsonb_build_object('target', case when a.id <> a.origin then c.name end, 'dead', x.dead)) order by c.id)
    from later e
    join arrivals a on a.origin = e.position and a.at = e.at
    join leat.channels c on c.id = a.channel_id
    left join died x on x.id = a.id and x.at = a.at
    where a.id <> a.origin or x.dead
    group by e.position
$$;

-- Rebuilds leat.dedup from the log. Publishes continue meanwhile, and their rows take precedence.
create function leat_core.rebuild_dedup() returns void
language sql set search_path = '' set work_mem = '4MB' set enable_nestloop = off as $$
    with wrong as materialized (
        select w.* from leat_core.dedup_differences() w
    ), answers as (
        select a.*
        from leat_core.logged_answers((select case when count(w.message_id) = 0 then '{}' else leat_core.parts(min(w.message_id) - 1) end from wrong w)) a
    ), unknown as (
        delete from leat.dedup d
        using wrong w
        where w.message_id is null and (d.channel_id, d.dedup_id, d.message_id) = (w.channel_id, w.dedup_id, (w.held).message_id)
    )
    insert into leat.dedup as d (channel_id, dedup_id, message_id, expires_at, answer)
    select w.channel_id, w.dedup_id, w.message_id, w.expires_at, a.answer
    from wrong w
    left join answers a using (message_id)
    where w.message_id is not null
    order by w.channel_id, w.dedup_id collate "C"
    on conflict (channel_id, dedup_id) do update
    set message_id = excluded.message_id, expires_at = excluded.expires_at, answer = excluded.answer
    where d.message_id <= excluded.message_id or d.message_id in (select (w.held).message_id from wrong w)
$$;
