-- Trims each stream that has lost messages in a gap of the log: the stream then begins after the
-- gap. Otherwise its readers would miss the lost messages without an error. Returns the gaps as
-- text, or '' if there are none.
create function leat_core.trim_gaps() returns text
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    gap               record;
    stream            record;
    offset_after_gap  bigint;
    offset_before_gap bigint;
    trimmed           bigint;
begin
    for gap in select g.low, g.high from leat.log_gaps g order by g.low desc loop
        for stream in
            select s.channel_id, s.first_offset, e.next_offset, e.bytes
            from leat.streams s
            join leat.stream_ends e on e.channel_id = s.channel_id
            for update of s
        loop
            offset_after_gap := leat_core.offset_at(stream.channel_id, 'infinity', 0, stream.next_offset, gap.high + 1);
            select e.stream_offset + coalesce(cardinality(e.message_ids), 1) into offset_before_gap
            from leat_core.last_events(null, array[stream.channel_id], gap.low - 1) e;
            continue when offset_after_gap <= greatest(offset_before_gap, stream.first_offset);
            update leat.streams s
            set first_offset = offset_after_gap,
                first_bytes = stream.bytes - coalesce((
                    select sum(m.bytes) from leat_core.stream_sizes(s.channel_id, offset_after_gap, (stream.next_offset - offset_after_gap)::integer) m), 0)
            where s.channel_id = stream.channel_id
            returning s.first_bytes into trimmed;
            perform leat_core.append('stream.trimmed', stream.channel_id, 'leat', null,
                jsonb_build_object('firstOffset', offset_after_gap, 'bytes', trimmed, 'goneFrom', gap.low, 'goneTo', gap.high));
        end loop;
    end loop;
    return coalesce((select string_agg(format('%s to %s', g.low, g.high), ', ') from leat.log_gaps g), '');
end
$$;
