-- Computes each stream's first and next offset from the log up to a position. Trim events determine the start, and the
-- last message the end. epochs lists where each later epoch began, including those that a fork inherits from its
-- source. With count, it also sums the payload sizes, which reads all retained messages. keys_from is where the keys
-- of a versioned stream begin: before first_offset, if the last trim was at a gap of the log.
create function leat_core.fold_streams(count boolean, upto bigint default 9223372036854775807) returns table (
    channel_id   integer,
    first_offset bigint,
    first_bytes  bigint,
    next_offset  bigint,
    epochs       jsonb,
    closed       boolean,
    bytes        bigint,
    keys_from    bigint
)
language sql stable set search_path = '' set jit = off as $$
    with before as materialized (
        select d.*
        from jsonb_to_recordset((select s.data -> 'streams' from leat_core.dropped_state() s))
            d (channel_id integer, first_offset bigint, first_bytes bigint, next_offset bigint, epochs jsonb, closed boolean, keys_from bigint)
    ), restored as materialized (
        select s.key::integer as channel_id, jsonb_object_agg(e.data ->> 'epoch', s.value) as epochs
        from (select * from leat_core.log_notes('log.restored') union all select * from leat_core.log_notes('log.advanced')) e
        cross join lateral jsonb_each(e.data -> 'streams') s
        where e.position <= upto
        group by s.key
    ), dropped_epochs as materialized ( -- storage format 1 kept the stream epochs in the log.dropped event
        select k.channel_id, jsonb_object_agg(k.epoch, k.began) as epochs
        from jsonb_to_recordset((select s.data -> 'epochs' from leat_core.dropped_state() s)) k (channel_id integer, epoch bigint, began bigint)
        group by k.channel_id
    ), live as materialized (
        select array(select c.id from leat.channels c where c.kind = 'stream' and c.deleted_at is null) as ids
    ), trimmed as materialized (
        select e.channel_id, (e.data ->> 'firstOffset')::bigint as first_offset, (e.data ->> 'bytes')::bigint as bytes, e.data ? 'goneFrom' as at_gap
        from live l, leat_core.last_events('{stream.trimmed}', l.ids, upto) e
    ), lasts as materialized (
        select e.channel_id, e.stream_offset + coalesce(cardinality(e.message_ids), 1) as next_offset
        from live l, leat_core.last_events(null, l.ids, upto) e
    ), ends as materialized (
        select c.id, coalesce(t.first_offset, b.first_offset, 0) as first_offset, coalesce(t.bytes, b.first_bytes, 0) as first_bytes,
            case when c.versioned and t.at_gap then leat_core.retained_from(c.id, upto) else coalesce(t.first_offset, b.keys_from, b.first_offset, 0) end as keys_from,
            greatest(m.next_offset, b.next_offset, t.first_offset, 0) as next_offset,
            coalesce(c.durable_stream #> '{fork,epochs}', '{}') || coalesce(b.epochs, d.epochs, '{}') || coalesce(r.epochs, '{}') as epochs,
            coalesce(b.closed, false) or c.id in (select e.channel_id from leat_core.rare_log('{stream.closed}', 0, upto) e) as closed
        from leat.channels c
        left join before b on b.channel_id = c.id
        left join dropped_epochs d on d.channel_id = c.id
        left join restored r on r.channel_id = c.id
        left join trimmed t on t.channel_id = c.id
        left join lasts m on m.channel_id = c.id
        where c.kind = 'stream' and c.deleted_at is null
    )
    select n.id, n.first_offset, n.first_bytes, n.next_offset, n.epochs, n.closed,
        case when fold_streams.count then n.first_bytes + (
            select coalesce(sum(m.bytes), 0)
            from generate_series(n.first_offset, n.next_offset - 1, 2000) p (start)
            cross join lateral leat_core.stream_sizes(n.id, p.start, 2000) m) end,
        n.keys_from
    from ends n
$$;

-- Returns the replication points as the log has them, with a row for each partition. With settings_only, it does not read
-- the commits, so the offsets are wrong. It then also returns the points of streams that were deleted before upto.
-- archived, if given, has at most one log.dropped event, and the events of points from there up to upto.
create function leat_core.fold_points(
    upto bigint default 9223372036854775807, settings_only boolean default false, archived jsonb[] default null
) returns table (
    channel_id   integer,
    name         text,
    partitions   smallint,
    created_at   timestamptz,
    generation   bigint,
    partition    smallint,
    next_offset  bigint,
    committed_at timestamptz,
    paused       text,
    failures     jsonb,
    match        jsonb,
    single_active boolean,
    floats_at    bigint
)
language sql stable set search_path = '' as $$
    with dropped as (
        select s.data from leat_core.dropped_state() s where archived is null
        union all
        select e.data from leat_core.events_to_fold('{log.dropped}', 0, 9223372036854775807, archived) e where archived is not null
    ), deleted_later as materialized (
        select e.channel_id from leat_core.rare_log('{channel.deleted}', upto) e where upto < 9223372036854775807 and not settings_only
    ), before as materialized (
        select d.*
        from jsonb_to_recordset((select s.data -> 'points' from dropped s)) d (channel_id integer, name text, partitions smallint,
            created_at timestamptz, generation bigint, partition smallint, next_offset bigint, committed_at timestamptz, paused text, failures jsonb,
            match jsonb, single_active boolean, floats_at bigint)
        join leat.channels c on c.id = d.channel_id and (c.deleted_at is null or settings_only or c.id in (table deleted_later))
    ), told as materialized (
        select e.channel_id, e.data ->> 'point' as name, e.kind, e.position, e.at, e.data
        from leat_core.events_to_fold(array_remove('{point.created,point.committed,point.reset,point.altered,point.deleted}'::leat.event_kind[],
            case when settings_only then 'point.committed'::leat.event_kind end), 0, upto, archived) e
        join leat.channels c on c.id = e.channel_id and (c.deleted_at is null or settings_only or c.id in (table deleted_later))
        union all -- synthetic events that recreate the state from before the start of the retained log
        select b.channel_id, b.name, 'point.created', 0, b.created_at, jsonb_build_object('partitions', b.partitions, 'paused', b.paused,
            'failures', coalesce(b.failures, '{}'), 'match', b.match, 'singleActive', b.single_active)
        from before b
        where b.partition = 0
        union all
        select b.channel_id, b.name, 'point.reset', b.generation, b.created_at, jsonb_build_object('next', b.next_offset, 'floatsAt', b.floats_at)
        from before b
        where b.partition = 0
        union all
        select b.channel_id, b.name, 'point.committed', b.generation + 1, b.committed_at,
            jsonb_build_object('positions', jsonb_build_object(b.partition, b.next_offset - 1))
        from before b
    ), made as (
        select distinct on (t.channel_id, t.name) t.*
        from told t
        where t.kind in ('point.created', 'point.deleted')
        order by t.channel_id, t.name, t.position desc
    ), placed as (
        select distinct on (t.channel_id, t.name) t.*
        from told t
        where t.kind in ('point.created', 'point.reset')
        order by t.channel_id, t.name, t.position desc
    ), renewed as ( -- the last event that started a new point generation
        select t.channel_id, t.name, max(coalesce((t.data ->> 'generation')::bigint, t.position)) as position
        from told t
        where t.kind in ('point.created', 'point.reset') or t.data ?| '{match,partitions,generation}' or t.data ->> 'outcome' = 'skipped'
        group by t.channel_id, t.name
    ), shared as (
        select distinct on (t.channel_id, t.name) t.channel_id, t.name, (t.data ->> 'partitions')::smallint as partitions,
            t.data @> '{"singleActive": true}' as single_active
        from told t
        where t.data ? 'partitions'
        order by t.channel_id, t.name, t.position desc
    ), filtered as (
        select distinct on (t.channel_id, t.name) t.channel_id, t.name, nullif(t.data -> 'match', 'null') as match
        from told t
        where t.kind = 'point.created' or t.data ? 'match'
        order by t.channel_id, t.name, t.position desc
    ), floated as (
        select distinct on (t.channel_id, t.name) t.channel_id, t.name, (t.data ->> 'floatsAt')::bigint as floats_at
        from told t
        where t.kind in ('point.created', 'point.reset') or t.data ? 'floatsAt'
        order by t.channel_id, t.name, t.position desc
    ), paused as (
        select distinct on (t.channel_id, t.name) t.channel_id, t.name, t.data ->> 'paused' as reason
        from told t
        where t.kind = 'point.created' or t.kind = 'point.altered' and not t.data ?| '{lostBelow,floatsAt}' -- these do not repeat the pause
        order by t.channel_id, t.name, t.position desc
    ), failed as (
        select distinct on (t.channel_id, t.name) t.channel_id, t.name, t.data -> 'failures' as failures
        from told t
        where t.kind = 'point.created' or t.data ? 'failures'
        order by t.channel_id, t.name, t.position desc
    ), committed as (
        select t.channel_id, t.name, l.partition, t.position, t.at, l.last
        from told t
        cross join lateral (
            select 0 as partition, (t.data ->> 'offset')::bigint as last
            where t.data ? 'offset'
            union all
            select p.key::integer, p.value::bigint
            from jsonb_each_text(t.data -> 'positions') p
        ) l
        where t.kind in ('point.committed', 'point.altered') -- a split has the positions of its new partitions
    )
    select m.channel_id, m.name, h.partitions, m.at, r.position, g.partition::smallint,
        coalesce(c.next_offset, (p.data ->> 'next')::bigint), coalesce(c.at, p.at), coalesce(s.reason, ''), coalesce(f.failures, '{}'), w.match,
        h.single_active, l.floats_at
    from made m
    join renewed r on r.channel_id = m.channel_id and r.name = m.name
    join shared h on h.channel_id = m.channel_id and h.name = m.name
    join filtered w on w.channel_id = m.channel_id and w.name = m.name
    join placed p on p.channel_id = m.channel_id and p.name = m.name
    join failed f on f.channel_id = m.channel_id and f.name = m.name
    join floated l on l.channel_id = m.channel_id and l.name = m.name
    join paused s on s.channel_id = m.channel_id and s.name = m.name
    cross join lateral generate_series(0, h.partitions - 1) g (partition)
    left join lateral (
        select max(c.last) + 1 as next_offset, (array_agg(c.at order by c.last desc, c.position desc))[1] as at -- the clock may have stepped back
        from committed c
        where c.channel_id = m.channel_id and c.name = m.name and c.partition = g.partition and c.position > p.position
    ) c on true
    where m.kind = 'point.created'
$$;

-- Compares the log with the streams, their epochs, keys and points, and with the republishes. Returns
-- the rows that differ. The last event of a republish has its whole state.
create function leat_core.verify_streams() returns table (
    message_id bigint,
    channel_id integer,
    log        jsonb,
    view       jsonb
)
language sql stable set search_path = '' as $$
    select 0::bigint, coalesce(f.id, v.id), f.what, v.what
    from (
        select f.channel_id as id, 'stream' as what_of, jsonb_build_object('stream', c.name, 'first', f.first_offset,
            'trimmed', f.first_bytes, 'next', f.next_offset, 'bytes', f.bytes, 'closed', f.closed, 'epochs', f.epochs) as what
        from leat_core.fold_streams(true) f
        join leat.channels c on c.id = f.channel_id
        union all
        select f.channel_id, format('%s/%s', f.name, f.partition), to_jsonb(f) - 'channel_id'
        from leat_core.fold_points() f
        union all
        select r.target_id, 'republish ' || r.id, to_jsonb(r)
        from (
            select distinct on (t.id) t.*
            from leat_core.rare_log('{republish.started,republish.resumed,republish.advanced,republish.finished}') e
            cross join lateral jsonb_populate_record(null::leat.republishes, jsonb_build_object('id', e.position) || e.data) t
            where e.data ? 'target_id' -- skip events of storage format 1: the upgrade appends a replacement in the new format
            order by t.id, e.position desc
        ) r
        where r.id >= coalesce((select b.first_position from leat.log_begin b), 1)
    ) f
    full join (
        select coalesce(s.channel_id, h.channel_id) as id, 'stream' as what_of, jsonb_build_object('stream', c.name,
            'first', s.first_offset, 'trimmed', s.first_bytes, 'next', h.next_offset, 'bytes', h.bytes, 'closed', h.closed,
            'epochs', coalesce((select jsonb_object_agg(k.epoch, k.began) from leat.epochs k where k.channel_id = c.id), '{}')) as what
        from leat.streams s
        full join leat.stream_heads h on h.channel_id = s.channel_id
        join leat.channels c on c.id = coalesce(s.channel_id, h.channel_id)
        union all
        select p.channel_id, format('%s/%s', p.name, t.partition), (to_jsonb(p) || to_jsonb(t)) - '{channel_id, owner, successor, lease, leased_until, key_pattern, reader, client, client_joined, first_lease, last_member, began_at}'::text[]
        from leat.points p
        left join leat.point_cursors t on t.channel_id = p.channel_id and t.name = p.name
        union all
        select r.target_id, 'republish ' || r.id, to_jsonb(r)
        from leat.republishes r
        where r.id >= coalesce((select b.first_position from leat.log_begin b), 1)
    ) v on v.id = f.id and v.what_of = f.what_of
    where f.what is distinct from v.what
    union all
    select k.* from leat_core.verify_keys() k
$$;

-- Trims streams to their retention, at most page messages in all. Keeps what a mirror, or a point that has just begun, still needs.
-- Returns true if the page was full, so that there may be more to trim. Skips streams that another transaction trims, so any
-- number of brokers may call this function. The log keeps the messages.
create function leat_core.trim_streams(page integer, scope int4multirange default null) returns boolean
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    now_       timestamptz := clock_timestamp();
    stream     record;
    trimmed    record;
    remaining  bigint := page;
    read_limit bigint;
    oldest     timestamptz;
begin
    for stream in
        select s.channel_id, s.first_offset, s.first_bytes, s.first_at, least(h.next_offset, m.next) as upto, h.bytes, c.retention_bytes,
            greatest(
                case when c.retention_messages > 0 then h.next_offset - c.retention_messages end,
                case when c.retention_age > '0' then leat_core.offset_at(c.id, now_ - c.retention_age, s.first_offset, h.next_offset) end,
                0) as first_kept
        from leat.channels c
        join leat.streams s on s.channel_id = c.id
        join leat.stream_ends h on h.channel_id = s.channel_id
        cross join lateral (select min(m.next) as next from leat.mirrors m where m.channel_id = s.channel_id) m
        where c.deleted_at is null and (c.retention_messages > 0 or c.retention_bytes > 0 or c.retention_age > '0') -- matches the partial index channels_trimmed
          and least(h.next_offset, m.next) > s.first_offset and leat_core.in_scope(c.id, scope)
          and ((c.retention_messages > 0 and h.next_offset - s.first_offset > c.retention_messages)
            or (c.retention_bytes > 0 and h.bytes - s.first_bytes > c.retention_bytes)
            -- A first message from the future, dated by a clock that was ahead, must not keep those after it.
            or (c.retention_age > '0' and coalesce(s.first_at, '-infinity') not between now_ - c.retention_age and now_))
        for update of s skip locked
    loop
        stream.upto := least(stream.upto, leat_core.held_for_points(stream.channel_id, stream.first_offset));
        continue when stream.upto = stream.first_offset;
        read_limit := greatest(stream.first_kept - stream.first_offset + 1, 16); -- read only slightly more than will be trimmed
        loop
            read_limit := least(read_limit, remaining, stream.upto - stream.first_offset);
            select max(m.stream_offset) + 1 as first_offset, sum(m.size) as bytes
            into trimmed
            from (
                select m.stream_offset, m.bytes as size, sum(m.bytes) over (order by m.stream_offset rows between unbounded preceding and 1 preceding) as before
                from leat_core.stream_sizes(stream.channel_id, stream.first_offset, read_limit::integer) m
            ) m
            where m.stream_offset < stream.first_kept
               or (stream.retention_bytes > 0
                   and stream.bytes - stream.first_bytes - coalesce(m.before, 0) > stream.retention_bytes);
            exit when trimmed.first_offset < stream.first_offset + read_limit or read_limit >= least(remaining, stream.upto - stream.first_offset)
                or (trimmed.first_offset is null and stream.first_kept <= stream.first_offset
                    and (stream.bytes - stream.first_bytes > nullif(stream.retention_bytes, 0)) is not true);
            read_limit := 4 * read_limit;
        end loop;
        oldest := (select e.at from leat_core.stream_event(stream.channel_id, coalesce(trimmed.first_offset, stream.first_offset)) e);
        continue when trimmed.first_offset is null and oldest is not distinct from stream.first_at;
        perform leat_core.skip_unmatched_before_trim(stream.channel_id, stream.first_offset, trimmed.first_offset);
        update leat.streams s
        set first_offset = coalesce(trimmed.first_offset, s.first_offset), first_bytes = stream.first_bytes + coalesce(trimmed.bytes, 0), first_at = oldest
        where s.channel_id = stream.channel_id;
        continue when trimmed.first_offset is null;
        perform leat_core.append('stream.trimmed', stream.channel_id, 'leat', null,
            jsonb_build_object('firstOffset', trimmed.first_offset, 'bytes', stream.first_bytes + trimmed.bytes));
        perform leat_core.trim_keys(stream.channel_id, trimmed.first_offset);
        remaining := remaining - (trimmed.first_offset - stream.first_offset);
        exit when remaining <= 0;
    end loop;
    return remaining <= 0;
end
$$;
