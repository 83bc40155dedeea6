-- What the log knows about a read model that stores its own offsets. See queries/internal/align.

-- Returns the offsets that a point has passed on purpose since a position: parked and skipped messages, and those that a reset
-- has jumped over. A later reset to an earlier offset brings them back.
create function leat_core.waived_offsets(p leat.points, after bigint) returns int8multirange
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    waived int8multirange := '{}';
    e      record;
begin
    for e in
        select r.kind, (r.data ->> 'next')::bigint as next, (r.data #>> '{failures,offset}')::bigint as failed,
               coalesce((r.data ->> 'skipsFrom')::bigint, 0) as skips_from
        from leat_core.rare_events('{point.created,point.reset,point.altered}', array[p.channel_id], after) r
        where r.data ->> 'point' = p.name and (r.kind <> 'point.altered' or r.data ->> 'outcome' in ('parked', 'skipped'))
        order by r.position
    loop
        waived := case e.kind
            when 'point.altered' then waived + int8multirange(int8range(e.failed, e.failed + 1))
            when 'point.reset' then (waived + int8multirange(int8range(e.skips_from, null))) - int8multirange(int8range(e.next, null))
            else waived - int8multirange(int8range(e.next, null))
        end;
    end loop;
    return waived;
end
$$;

-- Returns the first offset from low to high whose message a read model should have, or null. gaps has an element for each
-- partition: the offsets that the read model has not applied. A message counts only if every filter since its publication selects it.
create function leat_core.first_missing(p leat.points, gaps int8range[], low bigint, high bigint) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    after  bigint := coalesce((select m.position from leat_core.stream_event(p.channel_id, low) m), 0);
    wanted int8multirange := int8multirange(int8range(low, high)) - leat_core.waived_offsets(p, after);
begin
    if isempty(wanted) then
        return null;
    end if;
    low := lower(wanted);
    if cardinality(gaps) = 1 and p.match is null and not exists (select from leat_core.stream_messages(p.channel_id, low, 1)) then
        return low; -- the message is gone from the log, but a point without a filter needed it
    end if;
    return (
        with filters as materialized (
            select e.position as until, e.data -> 'previousMatch' as rule
            from leat_core.rare_events('{point.altered}', array[p.channel_id], after) e
            where e.data ->> 'point' = p.name and e.data ? 'match'
        )
        select min(m.stream_offset)
        from leat_core.matching_messages(p.channel_id, p.match, low, (high - low)::integer) m
        where wanted @> m.stream_offset
          and gaps[1 + leat_core.partition_of(m.routing_key, cardinality(gaps))] @> m.stream_offset
          and not m.headers ? 'leat-erased'
          and not exists (
              select from filters f
              where f.until > m.message_id and (f.rule is null or f.rule <> 'null' and not leat_core.selects(f.rule, m.routing_key, m.headers))));
end
$$;
