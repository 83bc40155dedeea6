-- Reading versioned streams. projections/streams/versions.sql writes their index.

-- Returns the versioned stream of this name.
create function leat_core.versioned_stream(stream text, out channel leat.channels)
language plpgsql stable as $$ -- no SET clause: inherits the caller's planner settings and search path
begin
    select c.* into channel from leat.channels c where c.name = stream and c.deleted_at is null and c.versioned;
    if not found then
        perform leat_core.live_channel(stream, kind => 'stream');
        raise exception 'The stream % has no index by key. Set its policy versioned to true.', to_json(stream)
            using errcode = 'LE003', column = 'stream', datatype = 'not_versioned';
    end if;
end
$$;

-- Returns the per-key versions of a stream's messages at consecutive offsets, with 0 for a message that has none.
create function leat_core.versions_at(channel integer, start bigint, messages integer) returns bigint[]
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    return array(
        select coalesce((select k.version from leat.stream_keys k where k.channel_id = channel and k.stream_offset = o), 0)
        from generate_series(start, start + messages - 1) o);
end
$$;

-- Returns the content of a message listed in a versioned stream's key index, or no row for a tombstone. The planner
-- inlines this.
create function leat_core.key_content(message_id bigint, origin_id bigint, copied bigint)
returns table (payload bytea, content_type text, headers jsonb, at timestamptz, causes jsonb)
language sql stable as $$
    select o.payload, coalesce(o.content_type, 'application/json'),
        case when copied is null then coalesce(o.headers, '{}')
            else coalesce(o.headers, '{}') || coalesce((leat_core.event_at(copied)).headers, '{}') end,
        case when copied is null then o.at else (leat_core.event_at(copied)).at end,
        o.data -> 'causedBy'
    from leat_core.event(coalesce(origin_id, message_id)) o
    limit 1
$$;

-- Returns the given entries of a versioned stream's key index with their content, in order. The timestamp column "at"
-- is null for an entry without content, such as a tombstone. Messages in the same closed partition are read together.
-- origins has the position of each entry's payload, and copies the column copied of each, or is null if none is a copy.
create function leat_core.key_contents(entries leat.stream_keys[], origins bigint[], copies bigint[])
returns table (version bigint, stream_offset bigint, message_id bigint, origin_id bigint, routing_key text,
    payload bytea, content_type text, headers jsonb, at timestamptz, causes jsonb)
language sql stable as $$
    select m.version, m.place, m.id, m.origin, m.key, m.payload,
        case when m.at is not null then coalesce(m.content_type, 'application/json') end,
        case when m.at is not null then coalesce(m.headers || m.overlay, m.headers, m.overlay, '{}') end,
        case when m.at is null or m.copied is null then m.at else m.copied_at end,
        m.causes
    from rows from (unnest(entries), leat_core.contents_at(origins), leat_core.contents_at(copies))
        m (version, place, id, origin, copied, channel, key, at, source, content_type, headers, payload, causes,
            copied_at, target, no_type, overlay, no_payload, no_causes)
$$;

-- Returns the time and headers of an event. Unlike a subquery, a call that is not reached costs nothing.
create function leat_core.event_at(place bigint, out at timestamptz, out headers jsonb)
language plpgsql stable as $$ -- no SET clause: inherits the caller's planner settings and search path
begin
    select e.at, e.headers into at, headers from leat_core.event(place) e;
end
$$;

-- Returns the version of a published message from the columns of its event, or null.
create function leat_core.version_of(channel integer, stream_offset bigint, data jsonb) returns bigint
language sql stable as $$
    select case when stream_offset is not null then
        coalesce((data ->> 'keyVersion')::bigint, nullif((leat_core.versions_at(channel, stream_offset, 1))[1], 0)) end
$$;
