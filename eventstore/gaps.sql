-- Returns the gaps of the log, with both ends. If a restore has skipped a gap, restored is the position of its
-- log.restored event. The read models were then built without the gap, so from that position on they agree with the
-- events that are left. It is null for a partition that was dropped by hand, whose events the read models still reflect.
create function leat_core.gaps() returns table (low bigint, high bigint, restored bigint)
language sql stable rows 1 set search_path = '' as $$
    select g.low, g.high, (
        select min(n.position)
        from leat_core.log_notes('log.restored', g.high) n
        where int8range(g.low, g.high, '[]') <@ (
            select range_agg(int8range((m ->> 0)::bigint, (m ->> 1)::bigint, '[]')) from jsonb_array_elements(n.data -> 'missing') m))
    from leat.log_gaps g
$$;

-- Returns the gaps in which a stream has lost messages, with their offsets from first_offset to below next_offset.
create function leat_core.lost_offsets(channel integer) returns table (low bigint, high bigint, first_offset bigint, next_offset bigint)
language sql stable set search_path = '' as $$
    select g.low, g.high, o.*
    from leat.log_gaps g
    join leat.stream_ends s on s.channel_id = channel
    cross join lateral (
        select coalesce((
                select e.stream_offset + coalesce(cardinality(e.message_ids), 1) from leat_core.last_events(null, array[channel], g.low - 1) e), 0),
            leat_core.offset_at(channel, 'infinity', 0, s.next_offset, g.high + 1)
        offset 0
    ) o (first_offset, next_offset)
    where o.first_offset < o.next_offset
$$;

-- Trims each stream that has lost messages in a gap of the log: the stream then begins after the gap, and after its last
-- copy of a message in the gap, which has no payload. Otherwise its readers would miss these messages without an error,
-- or never get past them. The keys of a versioned stream keep their earlier messages (projections/rebuild/lost_versions.sql).
--
-- Returns the gaps as text, or '' if there are none. It does nothing else if the caller has seen these gaps already.
create function leat_core.trim_gaps(seen text default '') returns text
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    gaps    text := coalesce((select string_agg(format('%s to %s', g.low, g.high), ', ' order by g.low) from leat.log_gaps g), '');
    lost    record;
    trimmed bigint;
begin
    if gaps in ('', seen) then
        return gaps;
    end if;
    perform from leat.streams s order by s.channel_id for update;
    for lost in
        select distinct on (l.channel_id) l.*, e.next_offset as end_offset, e.bytes
        from (
            select s.channel_id, g.low, g.high, g.next_offset from leat.streams s, leat_core.lost_offsets(s.channel_id) g
            union all
            select c.channel_id, g.low, g.high, c.next_offset
            from leat.log_gaps g, leat_core.walk($q$
                select e.channel_id, max(e.stream_offset + o.n)
                from leat.events e, unnest(e.origin_ids) with ordinality o (id, n)
                where e.origin_ids is not null and e.position >= $1 and e.position < $2 and (e.stream_offset >= 0) is true and o.id <@ $3
                group by 1
            $q$, leat_core.parts(g.high, origin => g.high), int8range(g.low, g.high, '[]')) c (channel_id integer, next_offset bigint)
            where to_regclass('leat.events_' || g.low) is null -- a detached partition can be attached again, but a trim is final
        ) l
        join leat.streams s on s.channel_id = l.channel_id and s.first_offset < l.next_offset
        join leat.stream_ends e on e.channel_id = l.channel_id
        order by l.channel_id, l.next_offset desc
    loop
        update leat.streams s
        set first_offset = lost.next_offset,
            first_bytes = lost.bytes - coalesce((
                select sum(m.bytes) from leat_core.stream_sizes(s.channel_id, lost.next_offset, (lost.end_offset - lost.next_offset)::integer) m), 0)
        where s.channel_id = lost.channel_id
        returning s.first_bytes into trimmed;
        perform leat_core.append('stream.trimmed', lost.channel_id, 'leat', null,
            jsonb_build_object('firstOffset', lost.next_offset, 'bytes', trimmed, 'goneFrom', lost.low, 'goneTo', lost.high));
    end loop;
    return gaps;
end
$$;
