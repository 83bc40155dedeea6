-- Returns the first offset that retention must keep of each stream: the lower one, if view and log differ. The
-- keys of a versioned stream still need the messages before a gap of the log (lost_versions.sql).
create function leat_core.kept_offsets() returns table (channel_id integer, first_offset bigint)
language sql stable set search_path = '' as $$
    with live as materialized (
        select c.id, c.versioned, s.first_offset
        from leat.channels c
        left join leat.streams s on s.channel_id = c.id
        where c.kind = 'stream' and c.deleted_at is null
    )
    select l.id, least(l.first_offset, case when l.versioned and t.data ? 'goneFrom' then leat_core.retained_from(l.id)
        else coalesce((t.data ->> 'firstOffset')::bigint, b.keys_from, b.first_offset, 0) end)
    from live l
    left join leat_core.last_events('{stream.trimmed}', array(select x.id from live x where x.first_offset is distinct from 0)) t on t.channel_id = l.id
    left join jsonb_to_recordset((select s.data -> 'streams' from leat_core.dropped_state() s))
        b (channel_id integer, first_offset bigint, keys_from bigint) on b.channel_id = l.id
$$;

-- Returns the ids, up to a position, of the messages that retention must keep: those in queues and streams, those that
-- deduplication still refers to, and the messages that they were copied from. Of the later partitions, it reads only
-- those with copies of such messages.
create function leat_core.needed_messages(to_position bigint) returns table (id bigint)
language sql stable set search_path = '' set enable_nestloop = off as $$
    with recursive firsts as materialized (
        select * from leat_core.kept_offsets()
    ), streamed as not materialized (
        select s.position
        from leat_core.walk($q$
            select e.position from leat.events e
            where e.position >= $1 and e.position < $2 and e.origin_ids is null and e.stream_offset >= ($3 ->> e.channel_id::text)::bigint
        $q$, leat_core.parts(0, to_position), (select jsonb_object_agg(f.channel_id, f.first_offset) from firsts f)) s (position bigint)
    ), copied as materialized (
        select e.*
        from leat_core.walk($q$
            select e.channel_id, e.stream_offset, e.message_ids, e.origin_ids, e.data -> 'parents', e.at from leat.events e
            where e.position >= $1 and e.position < $2 and e.kind = 'message.copied' and e.origin_ids is not null and $3 >= any (e.origin_ids)
        $q$, leat_core.parts(origin => to_position), to_position)
            e (channel_id integer, stream_offset bigint, message_ids bigint[], origin_ids bigint[], parents jsonb, at timestamptz)
    ), copies as not materialized (
        select c.id, c.origin, coalesce(c.parent::bigint, c.origin) as parent, c.at
        from (select unnest(e.message_ids) as id, unnest(e.origin_ids) as origin, jsonb_array_elements_text(e.parents) as parent, e.at from copied e) c
    ), deduplicated as materialized (
        select m.id, m.at
        from (
            select array_agg(d.message_id order by d.message_id) as ids from leat.dedup d where d.message_id <= to_position and d.expires_at > now()
        ) d
        cross join lateral rows from (unnest(d.ids), leat_core.contents_at(d.ids)) m (id, at)
    ), held (id, origin) as materialized (
        select unnest(r.ids), unnest(coalesce(r.origins, r.ids)) from leat.queue_runs r
        union all
        select unnest(u.ids), unnest(coalesce(u.origins, u.ids)) from leat.unplaced u
        union all
        select s.position, s.position from streamed s
        union all
        select unnest(s.message_ids), unnest(s.origin_ids)
        from copied s
        join firsts f on f.channel_id = s.channel_id and s.stream_offset + cardinality(s.message_ids) > f.first_offset
        union all
        select d.id, d.id from deduplicated d
        union all
        select c.id, c.origin from deduplicated d join copies c on c.origin = d.id and c.at = d.at
    ), relatives as materialized (
        select c.id, c.parent from copies c where c.parent <> c.origin and c.origin in (select h.origin from held h)
    ), ancestors (id, steps) as ( -- the same depth limit as a lineage trace
        select distinct r.parent, 1 from relatives r where r.id in (select h.id from held h)
        union all
        select distinct r.parent, a.steps + 1 from ancestors a join relatives r on r.id = a.id where a.steps < 1000
    )
    -- UNION would allocate its hash table for the planner's estimate, which is millions of rows even in a small log.
    select distinct n.id
    from (
        select h.id from held h
        union all
        select h.origin from held h where h.origin <> h.id
        union all
        select a.id from ancestors a
    ) n
    where n.id <= to_position
$$;

-- Plans, in one snapshot, which events up to a position survive compaction. Returns the partitions to replace, each
-- with the positions to keep. The first row also has the new value of leat_core.forgotten.
--
-- A needed message keeps all its message.* events. Nothing else is kept, except the versions of stream messages,
-- because a replay takes all other state from the log.dropped event.
create function leat_core.plan_compaction(to_position bigint)
returns table (low bigint, high bigint, positions bigint[], forgotten text)
language plpgsql set search_path = '' set work_mem = '64MB' set plan_cache_mode = force_custom_plan
set enable_seqscan = on set enable_nestloop = off set jit = off as $$
#variable_conflict use_column
declare
    begins  bigint := coalesce((select b.first_position from leat.log_begin b), 1);
    earlier int8multirange := leat_core.forgotten(0);
    lows    bigint[] := array(select p.low from leat.partitions p order by p.low);
begin
    -- The locks also exclude a rebuild until the transaction ends.
    lock table leat.views_alive, leat.queue_runs in access share mode;
    perform leat_core.need_views();
    return query
    with compacted as materialized (
        select e.*
        from leat_core.walk($q$
            select e.position, e.kind, e.stream_offset, e.message_ids, e.message_ranges, pg_column_size(e.payload),
                case when e.kind = 'message.published' and e.payload is null then (e.headers ->> 'leat-erased')::bigint end
            from leat.events e
            where e.position >= $1 and e.position < $2
        $q$, leat_core.parts(0, begins - 1))
            e (position bigint, kind leat.event_kind, stream_offset bigint, message_ids bigint[], message_ranges int8multirange, bytes integer, erasure bigint)
    ), expired as not materialized (
        select e.*, lows[width_bucket(e.position, lows)] as low
        from (
            select c.position, c.kind, c.stream_offset, c.message_ids, c.message_ranges, c.bytes from compacted c
            union all
            select e.position, e.kind, e.stream_offset, e.message_ids, e.message_ranges, pg_column_size(e.payload)
            from leat.events e
            where e.position >= begins and e.position <= to_position
        ) e
    ), needed as materialized (
        select n.id from leat_core.needed_messages(to_position) n
    ), named as (
        select e.position, e.kind, unnest(e.message_ids) as id from expired e where e.message_ids is not null
        union all
        select e.position, e.kind, generate_series(lower(e.ids), upper(e.ids) - 1)
        from (select e.position, e.kind, unnest(e.message_ranges) as ids from expired e where e.message_ids is not null) e
    ), candidates (position) as (
        select n.id from needed n
        union all
        select m.position from named m join needed n on n.id = m.id where m.kind::text like 'message.%'
        union all -- keep erasure events: verifying an erased message needs them, in any partition
        select c.erasure from compacted c where c.erasure is not null
        union all
        select e.position
        from leat_core.rare_log('{stream.indexed}', 0, to_position) e
        join leat_core.kept_offsets() s on s.channel_id = e.channel_id
        where (e.data ->> 'offset')::bigint + jsonb_array_length(e.data -> 'keyVersions') > s.first_offset
           or (e.data ->> 'lostOffset')::bigint >= s.first_offset
    ), wanted as materialized ( -- no UNION, as in leat_core.needed_messages
        select distinct c.position from candidates c
    ), judged as materialized (
        select e.low, e.position, w.position is not null as kept, 150 + coalesce(e.bytes, 0) as bytes
        from expired e
        left join wanted w on w.position = e.position
        where (w.position is not null or e.position < begins) and (begins > 1 or exists (select from wanted))
    ), wasteful as ( -- a compacted partition is copied again once that frees a tenth of it
        select j.low, sum(count(*) filter (where j.kept)) over (
            order by count(*) filter (where j.kept), j.low rows between unbounded preceding and 1 preceding) as before
        from judged j
        where j.low < begins
        group by j.low
        having 10 * sum(j.bytes) filter (where not j.kept) >= sum(j.bytes)
    ), mergeable as ( -- small neighbours are copied too, so that the caller can merge them (minEventsPerPartition)
        select s.low
        from (
            select s.low, s.small and (lag(s.small) over w or lead(s.small) over w) as merges
            from (
                select j.low, j.low >= begins or (count(*) < 10000 and sum(j.bytes) < 16777216) as small
                from judged j
                group by j.low
                having bool_or(j.kept)
            ) s
            window w as (order by s.low)
        ) s
        where s.merges
    ), replaced as materialized (
        select p.low, p.high from leat.partitions p where p.high <= to_position + 1 and p.high > begins
        union all
        (select p.low, p.high
        from leat.partitions p
        where p.high <= begins
          and (p.low not in (select distinct j.low from judged j)
            or p.low in (select m.low from mergeable m)
            or p.low in (select w.low from wasteful w where coalesce(w.before, 0) < 4000000)) -- cap the events to recopy, which bounds the memory of the caller
        order by p.low
        limit 32) -- limits the number of locks that the caller takes
    ), born as ( -- non-stream messages whose publish or copy event survives compaction
        select unnest(case when e.kind = 'message.copied' then e.message_ids else array[e.position] end) as id
        from expired e
        join judged j on j.position = e.position
        where e.kind in ('message.published', 'message.copied') and e.stream_offset is null
          and (j.kept or j.low not in (select r.low from replaced r))
    ), marked as ( -- group the ids of messages with an incomplete history into ranges, split at complete ones
        select m.id, m.complete, count(*) filter (where m.complete) over (order by m.id) as island
        from (select id, n.id is not null and not earlier @> id as complete from born b full join needed n using (id)) m
    )
    select r.low, r.high, coalesce(k.positions, '{}'),
        case when r.low = min(r.low) over () then (
            select range_agg(i.ids)::text
            from (select int8range(min(m.id), max(m.id), '[]') as ids from marked m where not m.complete group by m.island) i) end
    from replaced r
    left join (
        select j.low, array_agg(j.position order by j.position) as positions
        from judged j
        where j.kept and j.low in (select x.low from replaced x)
        group by j.low
    ) k on k.low = r.low
    order by r.low;
end
$$;
