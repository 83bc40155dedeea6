-- Functions that use the log to find messages missed by an application's read model that stores its own offsets. See
-- queries/internal/align.

-- Returns the offsets that a point has passed on purpose since a position: parked and skipped messages, and those that a reset
-- has jumped over. A later reset to an earlier offset brings them back. What a floating point has lost before it
-- began counts if that only continues such a jump, or if the read model is still empty.
--
-- A reset that takes back an unchecked one (leat_core.reset_point) jumps over nothing up to where the point was before. With
-- undone, the result is that from before the unchecked resets.
create function leat_core.waived_offsets(p leat.points, after bigint, is_empty boolean default false, undone boolean default false)
returns int8multirange
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    waived   int8multirange := '{}';
    former   int8multirange := '{}'; -- waived before the unchecked resets
    given_up int8range[] := '{}';    -- not in waived yet: each addition copies that, and a held key parks many messages
    e        record;
begin
    for e in
        select r.kind, (r.data ->> 'next')::bigint as next, (r.data #>> '{failures,offset}')::bigint as failed,
               coalesce((r.data ->> 'skipsFrom')::bigint, 0) as skips_from, r.data -> 'floatsAt' as floats_at, (r.data ->> 'lostBelow')::bigint as lost_below,
               (select min(n::bigint) from jsonb_array_elements(r.data -> 'lostFrom') n) as lost_from,
               r.data #> '{failures,uncheckedReset,count}' = '1' as is_first,
               int8multirange(int8range(0, coalesce((r.data #>> '{failures,uncheckedReset,from}')::bigint, 0))) as passed
        from leat_core.rare_events('{point.created,point.reset,point.altered}', array[p.channel_id], after) r
        where r.data ->> 'point' = p.name
          and (r.kind <> 'point.altered' or r.data ->> 'outcome' in ('parked', 'skipped') or r.data ?& '{floatsAt,lostBelow}')
        order by r.position
    loop
        if e.kind = 'point.altered' and e.lost_below is null then
            given_up := given_up || int8range(e.failed, e.failed + 1);
            continue;
        end if;
        waived := waived + int8multirange(variadic given_up);
        given_up := '{}';
        if e.kind = 'point.reset' and e.is_first then
            former := waived;
        end if;
        waived := case e.kind
            when 'point.altered' then waived + int8multirange(case
                when e.floats_at <> 'null' or is_empty or waived @> e.lost_from - 1 then int8range(e.lost_from, e.lost_below)
                else 'empty'
            end)
            when 'point.reset' then (waived + (int8multirange(int8range(e.skips_from, null)) - (e.passed - former))) - int8multirange(int8range(e.next, null))
            else waived - int8multirange(int8range(e.next, null))
        end;
    end loop;
    return case when undone then former else waived + int8multirange(variadic given_up) end;
end
$$;

-- Returns the first offset in [low, high) whose message a read model should have applied but has not, or null. The gaps
-- array has the range of unapplied offsets for each partition. A message counts only if it matches every filter that
-- the replication point has had since it was published.
create function leat_core.first_missing(
    p leat.points, gaps int8range[], low bigint, high bigint, is_empty boolean default false, undone boolean default false
) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    after  bigint := coalesce((select m.position from leat_core.stream_event(p.channel_id, low) m), 0);
    wanted int8multirange := int8multirange(int8range(low, high)) - leat_core.waived_offsets(p, after, is_empty, undone);
begin
    if isempty(wanted) then
        return null;
    end if;
    low := lower(wanted);
    if cardinality(gaps) = 1 and p.match is null and not exists (select from leat_core.stream_messages(p.channel_id, low, 1)) then
        return low; -- the message has left the log, but with no filter it must have matched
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
