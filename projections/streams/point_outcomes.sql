-- Finds out what a replication point has done with a message. A cursor alone cannot tell, because a point also moves past
-- messages that no handler has finished.
--
-- A point's history is a series of passes. A pass begins where the point was created or reset, and moves forward until
-- the next reset or the point's deletion. The last pass over a message decides its outcome. If none has covered it, the
-- point has jumped over it. A point that is created again under its name continues the history.
--
-- A pass does not cover its losses: the messages that retention had removed when an operator committed them, or
-- when a floating point began.

-- Returns the passes of the points of some streams, or of those with one name, from the events in (after, upto]. They are
-- complete only for the messages that were published from the position after on.
create function leat_core.point_passes(channels integer[], point text, after bigint, upto bigint default 9223372036854775807)
returns table (
    channel_id    integer,
    name          text,
    ended         bigint,   -- position of the event that ended the pass; null for the current one
    first_offset  bigint,
    next_offsets  bigint[], -- where each partition was at the end; null if all were at the end of the stream
    applied_below bigint,   -- a projector may end a pass with a jump over what its read model has already
    parked        int8multirange,
    skipped       int8multirange,
    losses        jsonb     -- each has lostFrom, the first offset by partition, and lostBelow; null if there are none
)
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_generic_plan as $$
#variable_conflict use_column
declare
    base jsonb;
begin
    if after < (select b.first_position from leat.log_begin b) then
        base := (select s.data -> 'pointPasses' from leat_core.dropped_state() s);
    end if;
    return query
    with dropped as materialized (
        select d.*
        from jsonb_to_recordset(base) d (channel_id integer, name text, ended bigint, first_offset bigint, next_offsets bigint[],
            applied_below bigint, parked int8multirange, skipped int8multirange, losses jsonb)
        where d.channel_id = any (channels) and d.name = coalesce(point, d.name)
    ), logged as materialized (
        select e.channel_id, d.point as name, e.position, e.kind, d.next, d.behind, d."skipsFrom" as skips_from, d.outcome,
            (d.failures ->> 'offset')::bigint as failed, case when d.outcome = 'lost' then e.data - '{point,outcome,positions,floatsAt}'::text[] end as loss
        from leat_core.rare_events('{point.created,point.reset,point.altered,point.deleted}', channels, after) e
        cross join jsonb_to_record(e.data) d (point text, next bigint, behind bigint[], "skipsFrom" bigint, outcome text, failures jsonb)
        where e.position - upto <= 0 and (point_passes.point is null or e.data ->> 'point' = point_passes.point)
          and (e.kind <> 'point.altered' or e.data ->> 'outcome' in ('parked', 'skipped', 'lost'))
    ), names as (
        select d.channel_id, d.name from dropped d
        union
        select l.channel_id, l.name from logged l
        union
        select unnest(channels), point where point is not null
    ), assigned as ( -- each event with its pass, and a row without an event for the current pass
        select e.*, min(e.position) filter (where e.kind <> 'point.altered') over (partition by e.channel_id, e.name order by e.position desc) as ended
        from (select * from logged union all select n.channel_id, n.name, null, null, null, null, null, null, null, null from names n) e
    ), passes as (
        select a.channel_id, a.name, a.ended,
            row_number() over in_order = 1 as is_first,
            bool_or(a.kind = 'point.created') as before_creation,
            lag(max(a.next)) over in_order as first_offset,
            -- A reset by a release before 1.9.0 has only the lowest offset that it jumped over.
            max(coalesce(a.behind, case when a.skips_from < a.next then array[a.skips_from] end)) as next_offsets,
            max(a.skips_from) as applied_below,
            coalesce(range_agg(int8range(a.failed, a.failed + 1)) filter (where a.outcome = 'parked'), '{}') as parked,
            coalesce(range_agg(int8range(a.failed, a.failed + 1)) filter (where a.outcome = 'skipped'), '{}') as skipped,
            jsonb_agg(a.loss order by a.position) filter (where a.loss is not null) as losses
        from assigned a
        group by a.channel_id, a.name, a.ended
        window in_order as (partition by a.channel_id, a.name order by a.ended)
    )
    select d.* from dropped d where d.ended is not null
    union all
    select s.channel_id, s.name, s.ended, coalesce(s.first_offset, d.first_offset, 0), s.next_offsets, s.applied_below,
        s.parked + coalesce(d.parked, '{}'), s.skipped + coalesce(d.skipped, '{}'), coalesce(d.losses || s.losses, d.losses, s.losses)
    from passes s
    left join dropped d on s.is_first and d.ended is null and d.channel_id = s.channel_id and d.name = s.name
    where s.before_creation is not true;
end
$$;

-- Returns the passes up to a position, as the log.dropped event keeps them. It forgets the points that were deleted by then.
create function leat_core.kept_passes(upto bigint) returns jsonb
language sql stable set search_path = '' set jit = off as $$
    with points as materialized (
        select p.channel_id, p.name
        from leat_core.fold_points(upto, settings_only => true) p
        join leat.channels c on c.id = p.channel_id and c.deleted_at is null
        where p.partition = 0
    )
    -- Without the events of the messages, a position no longer tells where the stream ended. So this looks that offset up.
    select coalesce(jsonb_agg(jsonb_strip_nulls(to_jsonb(s)) || case when s.ended is null or s.next_offsets is not null then '{}' else
        jsonb_build_object('next_offsets', array[greatest(
            (select e.stream_offset + coalesce(cardinality(e.message_ids), 1) from leat_core.last_events(null, array[s.channel_id], s.ended) e),
            (select b.next_offset
             from leat_core.dropped_state() d, jsonb_to_recordset(d.data -> 'streams') b (channel_id integer, next_offset bigint)
             where b.channel_id = s.channel_id),
            0)]) end), '[]')
    from leat_core.point_passes(array(select distinct p.channel_id from points p), null, 0, upto) s
    join points p on p.channel_id = s.channel_id and p.name = s.name
$$;

-- Returns the element of an array by partition that applies to a routing key. A message that is erased or has left the log
-- has no key, and may belong to any partition, so it gets the lowest offset.
create function leat_core.offset_for_key(offsets bigint[], key text) returns bigint
language sql immutable set search_path = '' as $$
    select coalesce(offsets[1 + leat_core.partition_of(key, cardinality(offsets))], (select min(n) from unnest(offsets) n))
$$;

-- Returns what a point has done with the message at an offset that it has passed: committed, parked or skipped. A message
-- that the point's filter omits needs no handler, so it is committed.
create function leat_core.passed_outcome(p leat.points, place bigint) returns text
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    published bigint := coalesce((select m.position from leat_core.stream_event(p.channel_id, place) m), 0);
    message   record;
    pass      record;
    reached   bigint;
    outcome   text := 'skipped';
begin
    -- The point has not been moved since, has never given up, and cannot have lost the message.
    if p.generation < published and not p.failures ? 'offset'
        and place >= (select s.first_offset from leat.streams s where s.channel_id = p.channel_id)
    then
        return 'committed';
    end if;
    select m.routing_key, m.headers into message from leat_core.matching_messages(p.channel_id, null, place, 1) m where m.payload is not null;
    if found and p.match is not null and not leat_core.selects(p.match, message.routing_key, message.headers) then
        outcome := 'committed';
    end if;
    for pass in
        select s.* from leat_core.point_passes(array[p.channel_id], p.name, published) s where s.first_offset <= place order by s.ended desc
    loop
        reached := leat_core.offset_for_key(pass.next_offsets, message.routing_key);
        if pass.parked @> place then
            return 'parked';
        elsif pass.skipped @> place then
            return 'skipped';
        elsif exists (
            select from jsonb_to_recordset(pass.losses) l ("lostFrom" bigint[], "lostBelow" bigint)
            where place >= leat_core.offset_for_key(l."lostFrom", message.routing_key) and place < l."lostBelow")
        then
            continue; -- a reader may have committed it in an earlier pass
        elsif reached is null or place < reached then
            return 'committed';
        elsif place < pass.applied_below then
            outcome := 'committed'; -- unless an earlier pass has given up on it
        end if;
    end loop;
    return outcome;
end
$$;

-- Returns what a point has done with the message at an offset: committed, parked or skipped. It is pending until the
-- point has passed all its messages up to that offset, in the partition of that message.
create function leat_core.outcome_at(p leat.points, place bigint) returns text
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    part integer;
begin
    if place < 0 then -- the offset before the end of an empty stream
        return 'committed';
    elsif place >= (select e.next_offset from leat.stream_ends e where e.channel_id = p.channel_id) then
        return 'pending';
    end if;
    part := leat_core.partition_at(p, place);
    if exists (
        select from generate_series(coalesce(part, 0), coalesce(part, p.partitions - 1)) k (partition)
        cross join lateral ( -- newest row version first, because an open transaction keeps old ones
            select c.partition, c.next_offset from leat.point_cursors c
            where c.channel_id = p.channel_id and c.name = p.name and c.partition = k.partition
            order by c.next_offset desc
            limit 1
        ) c
        where case when c.next_offset <= place then leat_core.first_matching_offset(p, c.partition, c.next_offset, place + 1) <= place end)
    then
        return 'pending';
    end if;
    return leat_core.passed_outcome(p, place);
end
$$;

-- Returns the offsets from low on whose messages a point has parked or skipped in any pass.
create function leat_core.given_up_offsets(p leat.points, low bigint) returns int8multirange
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
declare
    published bigint := coalesce((select m.position from leat_core.stream_event(p.channel_id, low) m), 0);
begin
    return (
        select coalesce(range_agg(r.offsets), '{}') * int8multirange(int8range(low, null))
        from leat_core.point_passes(array[p.channel_id], p.name, published) s, unnest(s.parked + s.skipped) r (offsets));
end
$$;
