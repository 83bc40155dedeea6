-- Returns a stream's messages with offsets in [start, start + most), in order. The payload and content type must be
-- read from the original message's event. The headers column holds only the headers added to a copy, which override the
-- original's headers of the same name.
--
-- Offsets have no gaps, so the scan can stop at offset start + most. The event that holds the first message may begin
-- at a lower offset, because a batch of copies is one event.
create function leat_core.stream_messages(channel integer, start bigint, most integer)
returns table (stream_offset bigint, message_id bigint, origin_id bigint, routing_key text, at timestamptz, headers jsonb)
language plpgsql stable rows 1000
set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
#variable_conflict use_column
declare
    below record;
begin
    select coalesce(max(e.stream_offset), start) as place, coalesce(max(e.position), 0) as position into below
    from leat_core.stream_event(channel, start) e;
    return query
    select m.place, m.id, m.origin, m.key, e.at, case when e.kind = 'message.copied' then e.headers end
    from (
        select * from leat_core.closed_stream_events(channel, below.place, start + most, leat_core.active_from())
        where leat_core.active_from() > 1 and below.position < leat_core.active_from()
        union all
        select * from leat_core.active_events() a where a.channel_id = channel and a.stream_offset >= below.place and a.stream_offset < start + most
    ) e
    cross join lateral (
        select e.stream_offset as place, e.position as id, e.position as origin, e.routing_key as key
        where e.kind = 'message.published'
        union all
        select e.stream_offset + i.n - 1, i.id, i.origin, coalesce(e.routing_key, i.key)
        from rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys'))
            with ordinality i (id, origin, key, n)
        where e.kind = 'message.copied'
    ) m
    where m.place >= start and m.place < start + most
    order by m.place;
end
$$;

-- Returns a range of a stream's messages with their content, which copies get from their originals. It omits messages
-- whose original is no longer in the log. The planner inlines this function.
create function leat_core.stream_contents(channel integer, start bigint, most integer)
returns table (stream_offset bigint, message_id bigint, origin_id bigint, routing_key text, at timestamptz, headers jsonb,
    content_type text, own_headers jsonb, payload bytea, causes jsonb)
language sql stable as $$
    select m.place, m.id, m.origin, m.key, m.at, m.headers, m.content_type, m.own_headers, m.payload, m.causes
    from (
        select array_agg(s.stream_offset), array_agg(s.message_id), array_agg(s.origin_id), array_agg(s.routing_key), array_agg(s.at), array_agg(s.headers)
        from leat_core.stream_messages(channel, start, most) s
    ) a (places, ids, origins, keys, ats, headers)
    cross join lateral rows from (unnest(a.places), unnest(a.ids), unnest(a.origins), unnest(a.keys), unnest(a.ats), unnest(a.headers),
        leat_core.contents_at(a.origins)) m (place, id, origin, key, at, headers, published_at, published_to, content_type, own_headers, payload, causes)
    where m.published_at is not null
$$;

-- Returns the payload sizes of messages of a stream, also if a payload was erased.
create function leat_core.stream_sizes(channel integer, start bigint, most integer) returns table (stream_offset bigint, bytes bigint)
language sql stable as $$
    select m.stream_offset, coalesce(octet_length(m.payload), (
        select (x.data -> 'bytes' ->> array_position(x.message_ids, m.origin_id) - 1)::bigint
        from leat_core.event((m.own_headers ->> 'leat-erased')::bigint) x
        where x.kind = 'message.erased'))
    from leat_core.stream_contents(channel, start, most) m
$$;
