-- Versioned streams from SQL, in the caller's transaction. See sql_api.sql.

create function leat_core.validate_versions(expected jsonb) returns void
language plpgsql immutable as $$ -- no SET clause: inherits the planner settings and search path of its caller
begin
    if (case when jsonb_typeof(expected) <> 'object' then true
        else exists (select from jsonb_each(expected) v where v.value::text !~ '^[0-9]{1,18}$') end)
    then
        raise exception 'expectedVersions must be an object of routing keys and versions' using errcode = 'LE003', column = 'expectedVersions';
    end if;
end
$$;

-- Returns a routing key that is not at its expected version, or nulls if all match. If hold is true, it locks the
-- stream, so that no version changes until the transaction ends.
create function leat_core.changed_key(stream text, expected jsonb, hold boolean, out key text, out version bigint)
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    channel leat.channels;
    held    integer;
begin
    loop -- repeat the lookup, because the stream may be deleted during the lock wait
        channel := leat_core.versioned_stream(stream);
        exit when not hold or channel.id = held;
        held := channel.id;
        perform pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), held);
        perform leat_core.take_append_locks(array[leat_core.append_lock(held, '')], true);
    end loop;
    if hold and current_setting('transaction_isolation') <> 'read committed' then -- force a serialization failure if the stream has grown since the snapshot
        perform from leat.stream_heads h where h.channel_id = held for share;
    end if;
    -- Check the expected versions by simulating the append of one message.
    select t.notes[1], t.versions[1] into key, version
    from leat_core.take_versions(channel, '{""}', '{0}', null, null, array[expected], null, null) t
    where t.statuses[1] = 'version_conflict';
end
$$;

create function leat.check_versions(stream text, expected_versions jsonb) returns void
language plpgsql security definer set search_path = '' as $$
declare
    changed record;
begin
    perform leat_core.validate_versions(coalesce(expected_versions, 'null'));
    changed := leat_core.changed_key(stream, expected_versions, true);
    if changed.key is not null then
        raise exception 'The key % is at version %, not at the expected one.', to_json(changed.key), changed.version
            using errcode = 'LE039', detail = changed.version;
    end if;
end
$$;
comment on function leat.check_versions is 'Raises LE039 unless keys of a versioned stream are at these versions. Appends nothing, and locks the stream until the transaction ends.';

create function leat.append_messages(
    stream            text,
    routing_key       text,
    payloads          anycompatiblearray,
    expected_version  bigint default null,
    headers           jsonb[] default null,
    content_types     text[] default null,
    dedup_ids         text[] default null,
    expected_versions jsonb default null,
    caused_by         bigint[] default null
) returns bigint
language plpgsql security definer set search_path = '' as $$
declare
    ids bigint[];
begin
    perform leat_core.versioned_stream(stream);
    if routing_key is null then
        raise exception 'routingKey must not be null' using errcode = 'LE003', column = 'routingKey';
    elsif expected_version < 0 then
        raise exception 'expectedVersion must not be negative' using errcode = 'LE003', column = 'expectedVersion';
    elsif expected_versions is not null then
        perform leat_core.validate_versions(expected_versions);
    end if;
    ids := leat_core.publish_batch(stream, payloads, array_fill(routing_key, array[coalesce(cardinality(payloads), 0)]), headers, content_types,
        dedup_ids => dedup_ids, actor => leat_core.sql_actor(null), expected => array[expected_version], unchanged => array[expected_versions],
        caused_by => caused_by);
    return (select leat_core.version_of(e.channel_id, e.stream_offset, e.data) from leat_core.event(ids[cardinality(ids)]) e);
end
$$;
comment on function leat.append_messages is 'Appends payloads to a key of a versioned stream, all or none, and returns the version of the last one. Raises LE039 unless the key is at expected_version, and the keys of expected_versions are at theirs.';

create function leat.append_message(
    stream            text,
    routing_key       text,
    payload           anycompatible,
    expected_version  bigint default null,
    headers           jsonb default '{}',
    content_type      text default 'application/json',
    dedup_id          text default null,
    expected_versions jsonb default null,
    caused_by         bigint[] default null
) returns bigint
language plpgsql security definer set search_path = '' as $$
begin
    return leat.append_messages(stream, routing_key, array[payload], expected_version, array[headers], array[content_type],
        case when dedup_id is not null then array[dedup_id] end, expected_versions, caused_by);
end
$$;
comment on function leat.append_message is 'leat.append_messages for one payload.';

-- Records a read by an SQL caller. It resets the channel's idle timer, and appends an audit event if the channel is
-- audited and request is not null.
create function leat_core.note_read(channel leat.channels, request text) returns void
language plpgsql set search_path = '' as $$
begin
    if channel.delete_after > '0' and current_setting('transaction_read_only') = 'off' then
        perform leat_core.touch(channel.id, '0');
    end if;
    if channel.audited and request is not null then
        perform leat_core.append('access.read', channel.id, leat_core.sql_actor(null), null, jsonb_build_object('request', request));
    end if;
end
$$;

create function leat.key_version(stream text, routing_key text) returns bigint
language plpgsql stable strict security definer set search_path = '' set enable_seqscan = off as $$
declare
    channel leat.channels := leat_core.versioned_stream(stream);
begin
    return (select s.version from leat_core.key_state(channel.id, key_version.routing_key) s);
end
$$;
comment on function leat.key_version is 'Returns the version of a key in a versioned stream; 0 for a new key.';

-- This function is volatile, so that it sees an append made while evaluating its arguments.
create function leat.key_offset(stream text, routing_key text, version bigint) returns bigint
language plpgsql strict security definer set search_path = '' set enable_seqscan = off as $$
declare
    channel leat.channels := leat_core.versioned_stream(stream);
begin
    return (
        select k.stream_offset from leat.stream_keys k
        where k.channel_id = channel.id and k.routing_key = key_offset.routing_key and k.version = key_offset.version and k.message_id > 0);
end
$$;
comment on function leat.key_offset is 'Returns the offset of a version of a key, as leat.wait_for_point takes it; null if the stream has no such message.';

create function leat.read_key(stream text, routing_key text, from_version bigint default null, max integer default null, backwards boolean default false)
returns table (version bigint, stream_offset bigint, message_id bigint, payload bytea, content_type text, headers jsonb, published_at timestamptz,
    caused_by bigint[])
language plpgsql security definer set search_path = '' set enable_seqscan = off set enable_sort = off set plan_cache_mode = force_generic_plan as $$
declare
    channel leat.channels := leat_core.versioned_stream(stream);
    entries leat.stream_keys[];
    low     bigint;
begin
    if max < 1 then
        raise exception 'max must be at least 1' using errcode = 'LE003', column = 'max';
    elsif channel.audited or channel.delete_after > '0' then
        perform leat_core.note_read(channel, 'readKey');
    end if;
    if backwards then
        select array_agg(k.entry), min(k.origin) into entries, low
        from (
            select k as entry, coalesce(k.origin_id, k.message_id) as origin from leat.stream_keys k
            where k.channel_id = channel.id and k.routing_key = read_key.routing_key and k.version <= coalesce(from_version, 9223372036854775807)
              and k.message_id > 0 -- neither a tombstone nor a lost version
            order by k.version desc
            limit max) k;
    else
        select array_agg(k.entry), min(k.origin) into entries, low
        from (
            select k as entry, coalesce(k.origin_id, k.message_id) as origin from leat.stream_keys k
            where k.channel_id = channel.id and k.routing_key = read_key.routing_key and k.version >= coalesce(from_version, 1)
              and k.message_id > 0 -- neither a tombstone nor a lost version
            order by k.version
            limit max) k;
    end if;
    -- Return the messages that the leat.stream_keys rows fetched above refer to.
    return query
    select k.version, k.stream_offset, k.message_id, c.payload, c.content_type, c.headers, c.at, leat_core.cause_ids(c.causes)
    from unnest(entries) k, leat_core.key_content(k.message_id, k.origin_id, k.copied) c
    where leat_core.active_from() = 1 or low >= leat_core.active_from();
    if not found and entries is not null then
        return query
        select c.version, c.stream_offset, c.message_id, c.payload, c.content_type, c.headers, c.at, leat_core.cause_ids(c.causes)
        from (
            select array_agg(coalesce(k.origin_id, k.message_id)), case when count(k.copied) > 0 then array_agg(k.copied) end from unnest(entries) k
        ) a (origins, copies)
        cross join lateral leat_core.key_contents(entries, a.origins, a.copies) c
        where c.at is not null;
    end if;
end
$$;
comment on function leat.read_key is 'Returns the messages of a key in a versioned stream from one snapshot; all of them, unless from_version or max is given.';
