-- Returns the last snapshot up to a position, or a row of nulls. A snapshot from before the log's beginning counts only
-- if it was computed from the events that retention has kept.
create function leat_core.snapshot_before(upto bigint) returns leat.snapshots
language sql stable set search_path = '' set enable_seqscan = off as $$
    select s.*
    from (select * from leat.snapshots s where s.position <= coalesce(upto, 9223372036854775807) order by s.position desc limit 1) s
    where not exists (select from leat.log_begin b where s.position < b.first_position - 1 and s.known_from <> b.event)
$$;

-- Unpacks a row of leat.snapshot_chunks into one row per message.
create function leat_core.unpack(c leat.snapshot_chunks) returns table (
    id bigint, origin bigint, copied bigint, changed bigint, delivered bigint, recovered bigint, due_at timestamptz, attempts integer,
    priority smallint, until bigint)
language sql immutable as $$
    select c.first_id + u.n - 1 + u.skip, c.first_id + u.n - 1 + u.skip - u.origin, u.copied, u.changed, u.delivered, u.recovered, u.due_at,
        coalesce(u.attempts, 0), u.priority, least(u.until, c.until)
    from unnest(c.skips, c.origins, c.copied, c.changed, c.delivered, c.recovered, c.due_ats, c.attempts, c.priorities, c.untils)
        with ordinality u (skip, origin, copied, changed, delivered, recovered, due_at, attempts, priority, until, n)
$$;

-- Returns the chunks of a queue that belong to a snapshot and may contain ids in the given
-- range. The conditions match the index.
create function leat_core.chunks_at(snapshot bigint, queue integer, ids int8range)
returns table (tid tid, state smallint, first_id bigint, last_id bigint, skips integer[], copied bigint[], recovered bigint[], due_ats timestamptz[])
language sql stable as $$ -- runs under its callers' settings
    select c.ctid, c.state, c.first_id, c.last_id, c.skips, c.copied, c.recovered, c.due_ats
    from leat.snapshot_chunks c
    where int4range(c.channel_id, c.channel_id, '[]') @> queue and int8range(c.since, c.until) @> snapshot and int8range(c.first_id, c.last_id, '[]') && ids
    offset 0
$$;

-- Returns the events of queues in a range of the log that concern some ids. due_at is null if a message arrives without a delay.
create function leat_core.queue_events(after bigint, upto bigint, channels integer[], ids int8range) returns table (
    "position" bigint, channel_id integer, kind leat.event_kind, due_at timestamptz, priority smallint, died_of_age boolean,
    message_ids bigint[], message_ranges int8multirange, origin_ids bigint[])
language sql stable as $$ -- runs under its callers' settings
    select *
    from leat_core.walk($q$
        select e.position, e.channel_id, e.kind, case when e.due_at > e.at or e.kind not in ('message.published', 'message.copied') then e.due_at end,
            e.priority, e.kind = 'message.dead_lettered' and e.data ->> 'reason' = 'expired', e.message_ids, e.message_ranges, e.origin_ids
        from leat.events e
        where e.position >= $1 and e.position < $2 and e.stream_offset is null and ($3 is null or e.channel_id = any ($3)) and $q$
        || case when upper(ids) <= after + 1 then 'e.message_ids is not null' -- all wanted ids predate the range, so the index events_batches has all their events
            else format($q$(e.message_ids is not null or e.kind = 'message.published' and e.position < %s)$q$, coalesce(upper(ids), 9223372036854775807)) end,
        leat_core.parts(after, upto), channels)
        e (position bigint, channel_id integer, kind leat.event_kind, due_at timestamptz, priority smallint, died_of_age boolean,
            message_ids bigint[], message_ranges int8multirange, origin_ids bigint[])
$$;

-- Replays events up to position upto on top of the snapshot at position base (0: start empty). Like leat_core.fold, it
-- applies the state transitions in leat.effects, but it returns the positions of events instead of their content. The
-- result has:
--
--   - the snapshot's messages whose state is listed in states (requires the channels argument);
--   - the snapshot's messages that the events changed, even if they have left their queue;
--   - messages that arrived after the snapshot and are still queued.
--
-- The parameters among and due save work for a caller that filters the result: it may lack messages with other ids, and
-- delayed messages that are due at other times. If unacked is given, it lists in ascending order the only ids above base
-- that need a replay (leat_core.unacked_arrivals).
create function leat_core.replay(
    base bigint, upto bigint, channels integer[] default null, ids int8range default '(,)', states smallint[] default '{$READY,$DELAYED,$IN_FLIGHT,$DEAD}',
    among int8multirange default null, due tstzrange default null, unacked bigint[] default null
)
returns setof leat.snapshot_message
language plpgsql stable set search_path = '' set work_mem = '8MB' set plan_cache_mode = force_custom_plan
set enable_seqscan = off set enable_bitmapscan = off set enable_nestloop = off set enable_mergejoin = off as $$
#variable_conflict use_column
declare
    forgotten int8multirange := leat_core.forgotten(base + 1);
    low       bigint := coalesce(lower(ids), 0); -- comparing numbers is much faster than a range containment test
    high      bigint := coalesce(upper(ids), 9223372036854775807);
    begins    bigint := (select b.first_position from leat.log_begin b);
    -- Where the replay starts. It can skip positions before the lowest wanted message id or the first channel
    -- declaration, which have no relevant events.
    after     bigint := greatest(base, lower(ids) - 1, (select min(c.epoch) from leat.channels c where c.id = any (channels)));
    -- Up to this position, only the events of the snapshot's messages matter.
    acked_to  bigint := case when unacked is null then after else coalesce(unacked[1] - 1, upto) end;
begin
    if channels = '{}' or isempty(ids) then
        return;
    end if;
    return query
    with events as materialized (
        select * from leat_core.queue_events(after, acked_to, channels, int8range(null, base + 1)) e
        where acked_to > after and (base >= any (e.message_ids) or e.message_ranges is not null)
        union all
        select * from leat_core.queue_events(acked_to, upto, channels, ids) e
        where unacked is null or e.message_ids is not null or unacked[width_bucket(e.position, unacked)] = e.position
    ), batches as materialized (
        select e.*, x.state::smallint, x.attempts from events e join leat.effects x on x.kind = e.kind where e.message_ids is not null
    ), named as not materialized (
        select b.position, b.channel_id, b.kind, b.attempts, b.priority, b.died_of_age, unnest(b.message_ids) as id from batches b
        union all
        select b.position, b.channel_id, b.kind, b.attempts, b.priority, b.died_of_age, generate_series(lower(r), upper(r) - 1)
        from batches b, unnest(b.message_ranges * int8multirange(ids)) r
    ), recovered as materialized (
        select n.id, max(n.position) as position from named n where n.attempts is null group by n.id
    ), touched as materialized (
        select t.*, b.channel_id, b.state, b.due_at
        from (
            select n.id, max(n.position) as changed, max(r.position) as recovered,
                sum(n.attempts) filter (where r.position is null or r.position < n.position)::integer as attempts,
                max(n.position) filter (where n.kind = 'message.delivered') as delivered,
                (max(array[n.position, n.priority]) filter (where n.priority is not null))[2]::smallint as priority,
                min(n.position) = min(n.position) filter (where n.died_of_age) as torn
            from named n
            left join recovered r on r.id = n.id
            where n.id >= low and n.id < high and (unacked is null or n.id <= base or unacked[width_bucket(n.id, unacked)] = n.id)
            group by n.id
        ) t
        join batches b on b.position = t.changed
    ), chunks as (
        select c.tid from unnest(channels) q (id), leat_core.chunks_at(base, q.id, ids) c
        where states <> '{}' and c.state = any (states) and (among is null or among && int8range(c.first_id, c.last_id, '[]'))
          and (due is null or c.state <> $DELAYED or (due @> any (c.due_ats)) is not false)
        union
        select c.tid
        from (select distinct t.channel_id, t.id >> 10 << 10 as first from touched t where t.id <= base and not states @> '{$READY,$DELAYED,$IN_FLIGHT,$DEAD}') t,
            leat_core.chunks_at(base, t.channel_id, int8range(t.first, t.first + 1024)) c
    ), known as (
        select m.id, m.origin, m.copied, m.changed, m.delivered, m.recovered, m.due_at, c.channel_id, m.attempts, c.state, m.priority, c.ctid as chunk, m.until
        from leat.snapshot_chunks c, leat_core.unpack(c) m
        where c.ctid = any (array(table chunks)) and m.until > base and m.id >= low and m.id < high
        union all
        select e.id, e.origin, e.copied, null, null, null, e.due_at, e.channel_id, 0, (e.due_at is not null)::integer::smallint, null, null, null
        from (
            select e.position as id, null::bigint as origin, null::bigint as copied, e.due_at, e.channel_id from events e where e.kind = 'message.published'
            union all
            select unnest(e.message_ids), unnest(e.origin_ids), e.position, e.due_at, e.channel_id from events e where e.kind = 'message.copied'
        ) e
        where e.id >= low and e.id < high and (coalesce(e.copied, e.id) < begins and forgotten @> e.id) is not true
          and (unacked is null or e.id <= base or unacked[width_bucket(e.id, unacked)] = e.id)
          and e.channel_id in (select c.id from leat.channels c where c.id = any (array(select distinct x.channel_id from events x)) and c.kind = 'queue')
    ), torn as materialized (
        -- Expiring and dead-lettering a message are two events. Find the messages that the snapshot lacks because it
        -- was taken between the two.
        select t.channel_id, t.id from touched t where t.torn and base > 0
    )
    select k.id, k.origin, k.copied, coalesce(t.changed, k.changed),
        case when coalesce(t.state, k.state) = $IN_FLIGHT then coalesce(t.delivered, k.delivered) end, coalesce(t.recovered, k.recovered),
        case when t.id is null then k.due_at when t.state = $DELAYED then t.due_at end, k.channel_id,
        case when t.recovered is null then k.attempts else 0 end + coalesce(t.attempts, 0),
        case when t.id is null then k.state else t.state end, coalesce(t.priority, k.priority), k.chunk, k.until
    from known k
    left join touched t on t.id = k.id
    where case when k.chunk is null then t.id is null or t.state is not null else t.id is not null or k.state = any (states) end
    union all
    select r.id, r.origin, r.copied, r.changed, r.delivered, r.recovered, r.due_at, r.channel_id, r.attempts, r.state, r.priority, null, null
    from (select t.channel_id, int8range(min(t.id), max(t.id), '[]') as ids from torn t group by t.channel_id) t,
        leat_core.replay(coalesce((leat_core.snapshot_before(base - 1)).position, 0), upto, array[t.channel_id], t.ids, '{}') r
    where r.state is not null and r.id in (select t.id from torn t);
end
$$;
