-- What a gap in the log means for the keys of versioned streams.
--
-- A stream that has lost messages is trimmed to the end of the gap, because offsets have no holes. That trim does not
-- apply to leat.stream_keys: a key keeps its messages from before the gap until the stream's own retention removes them.
--
-- A lost version has a row in leat.stream_keys with an offset but no content, and the message ID 0. That tells it from
-- an erased version, which has no row. A stream.indexed event with lostVersions records these rows.

-- Records the lost versions of all streams. A restore calls it, and so does a starting broker, because earlier releases
-- have left gaps without doing that.
create function leat_core.mark_all_lost_versions() returns void
language sql set search_path = '' as $$
    select leat_core.mark_lost_versions(c.id) from leat.channels c where c.versioned and c.deleted_at is null and exists (select from leat.log_gaps) order by c.id
$$;

-- Returns the first offset that a stream's own retention had left at a position. Trims at gaps do not count.
create function leat_core.retained_from(channel integer, upto bigint default null) returns bigint
language sql stable set search_path = '' as $$
    select coalesce(
        (select max((e.data ->> 'firstOffset')::bigint) from leat_core.rare_log('{stream.trimmed}', 0, upto, array[channel]) e where not e.data ? 'goneFrom'),
        (select coalesce(b.keys_from, b.first_offset)
        from jsonb_to_recordset((select s.data -> 'streams' from leat_core.dropped_state() s)) b (channel_id integer, first_offset bigint, keys_from bigint)
        where b.channel_id = channel),
        0)
$$;

-- Records the versions that the keys of a stream have lost in gaps: those that are missing between a message before a
-- gap and one after it. An earlier erasure of such a version cannot be told from a loss. Later ones must not pass for
-- losses, so each gap is examined only once.
create function leat_core.mark_lost_versions(channel integer) returns void
language plpgsql set search_path = '' set work_mem = '64MB' set jit = off as $$
declare
    gap record;
begin
    for gap in select g.* from leat_core.lost_offsets(channel) g order by g.low desc loop
        perform from leat.streams s where s.channel_id = channel for update; -- keeps retention, erasures and other brokers out
        continue when exists (
            select from leat_core.rare_log('{stream.indexed}', gap.high, null, array[channel]) e
            where (e.data ->> 'goneFrom')::bigint <= gap.low and (e.data ->> 'goneTo')::bigint = gap.high);
        continue when exists ( -- the table still lists the messages of a partition that was dropped by hand, so every hole is an erasure
            select from leat.stream_keys k
            where k.channel_id = channel and k.stream_offset >= gap.first_offset and k.stream_offset < gap.next_offset and k.message_id > 0);
        perform leat_core.append('stream.indexed', channel, 'leat', null, jsonb_build_object('goneFrom', gap.low, 'goneTo', gap.high));
        with known as (
            select k.routing_key, k.version, max(k.stream_offset) as place
            from (select * from leat_core.fold_keys(channel => channel) union all select * from leat.stream_keys s where s.channel_id = channel) k
            group by 1, 2
        ), holes as (
            select k.routing_key, k.place, lag(k.place) over w as before, coalesce(lag(k.version) over w, 0) + 1 as low, k.version - 1 as high
            from known k
            window w as (partition by k.routing_key order by k.version)
        ), lost as materialized (
            select h.routing_key, h.high, greatest(h.low, (
                select max(s.highest) + 1 from leat_core.spent_of(channel, h.routing_key) s
                where s.highest <= h.high and (s.version = s.highest or s.version < h.low))) as low
            from holes h
            where h.low <= h.high and coalesce(h.before, -1) < gap.first_offset
              and coalesce(h.place >= gap.next_offset, h.low > 1) -- a tombstone has no offset; as a key's first row, it explains the hole
        ), recorded as (
            insert into leat.events (kind, channel_id, routing_key, actor, data)
            select 'stream.indexed', channel, l.routing_key, 'leat',
                jsonb_build_object('lostVersions', jsonb_build_array(l.low, l.high), 'lostOffset', gap.next_offset - 1)
            from lost l
            where l.low <= l.high
        )
        insert into leat.stream_keys (channel_id, routing_key, version, stream_offset, message_id)
        select channel, l.routing_key, generate_series(l.low, l.high), gap.next_offset - 1, 0 from lost l;
        perform leat_core.trim_keys(channel, leat_core.retained_from(channel)); -- in case retention has passed the gap already
    end loop;
end
$$;
