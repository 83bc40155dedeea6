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

-- Trims each stream that has lost messages in a gap of the log: the stream then begins after the gap. Otherwise its
-- readers would miss the lost messages without an error. The keys of a versioned stream keep their earlier messages
-- (projections/lost_versions.sql).
create function leat_core.trim_streams_at_gaps() returns void
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    gap     record;
    stream  record;
    trimmed bigint;
begin
    for stream in
        select s.channel_id, s.first_offset, e.next_offset, e.bytes
        from leat.streams s
        join leat.stream_ends e on e.channel_id = s.channel_id
        for update of s
    loop
        select g.* into gap from leat_core.lost_offsets(stream.channel_id) g where g.next_offset > stream.first_offset order by g.low desc limit 1;
        continue when not found;
        update leat.streams s
        set first_offset = gap.next_offset,
            first_bytes = stream.bytes - coalesce((
                select sum(m.bytes) from leat_core.stream_sizes(s.channel_id, gap.next_offset, (stream.next_offset - gap.next_offset)::integer) m), 0)
        where s.channel_id = stream.channel_id
        returning s.first_bytes into trimmed;
        perform leat_core.append('stream.trimmed', stream.channel_id, 'leat', null,
            jsonb_build_object('firstOffset', gap.next_offset, 'bytes', trimmed, 'goneFrom', gap.low, 'goneTo', gap.high));
    end loop;
end
$$;
