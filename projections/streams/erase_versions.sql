-- These functions update the key version index of streams for an erasure. Their "messages" argument is a JSON array of
-- erasure.Message. "wanted" lists the routing keys of those messages, each with these fields:
--
--   selected  all messages of the key are being erased, including those no longer in the log
--   erased    how many of its messages the erasure has found
--   stays     the key must be kept, for an old hash-chain seal or for trimmed messages (leat_core.keys_in_history)

-- Returns the keys of versioned streams that an erasure affects, with the offsets and versions of their erased
-- messages. The column "others" is true if the stream has further messages with the key.
create function leat_core.erased_keys(wanted jsonb, messages jsonb)
returns table (channel integer, name text, selected boolean, erased bigint, stays boolean, offsets bigint[], versions bigint[], last bigint,
    head bigint, tombstone bigint, others boolean)
language sql stable as $$
    select w.*, coalesce(m.offsets, '{}'), coalesce(m.versions, '{}'), m.last, e.*
    from jsonb_to_recordset(wanted) w (channel integer, name text, selected boolean, erased bigint, stays boolean)
    join leat.channels c on c.id = w.channel and c.versioned and c.deleted_at is null
    left join (
        select m.channel, m.key, array_agg(m."offset") as offsets, array_agg(m.version) as versions, max(m.id) as last
        from jsonb_to_recordset(messages) m (channel integer, key text, "offset" bigint, version bigint, id bigint, sealed boolean)
        where not m.sealed
        group by m.channel, m.key
    ) m on m.channel = w.channel and m.key = w.name
    cross join lateral (
        select max(s.version), max(s.version) filter (where s.stream_offset is null),
            count(s.stream_offset) filter (where s.message_id > 0) -- lost versions have no message
                > (select count(*) from leat.stream_keys x where x.channel_id = w.channel and x.stream_offset = any (m.offsets))
        from leat.stream_keys s
        where s.channel_id = w.channel and s.routing_key = w.name
    ) e
$$;

-- Of the keys that an erasure affects, returns those whose only surviving messages have been trimmed from the stream by
-- retention. It also locks the streams against retention. This may read a stream's whole history, so an erasure calls
-- it before it blocks publishers.
create function leat_core.keys_in_history(wanted jsonb, messages jsonb) returns table (channel_id integer, routing_key text)
language plpgsql set search_path = '' set enable_seqscan = off set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    erased bigint[] := array(select m.id from jsonb_to_recordset(messages) m (id bigint, sealed boolean) where not m.sealed);
    stream record;
begin
    perform from leat.streams s
    join leat.channels c on c.id = s.channel_id and c.versioned
    where s.channel_id in (select w.channel from jsonb_to_recordset(wanted) w (channel integer))
    order by s.channel_id
    for no key update of s;
    for stream in
        select k.channel as id, s.first_offset, array_agg(k.name) as keys, array_agg(k.name) filter (where not k.selected
            and k.erased + (select coalesce(max(v.highest), 0) from leat_core.spent_of(k.channel, k.name) v where v.version in (0, v.highest)) < k.head) as partly
        from leat_core.erased_keys(wanted, messages) k
        join leat.streams s on s.channel_id = k.channel
        where not k.others and k.tombstone is not null and s.first_offset > 0
        group by k.channel, s.first_offset
    loop
        return query -- keys with messages that retention has dropped from the log
        select stream.id, k.key
        from leat_core.dropped_state() d, jsonb_object_keys(d.data -> 'keyVersions' -> stream.id::text) k (key)
        where k.key = any (stream.partly);
        return query
        select distinct stream.id, l.routing_key collate "default"
        from leat_core.logged_keys(stream.id, stream.first_offset) l
        where l.routing_key = any (stream.keys) and l.message_id <> all (erased);
    end loop;
end
$$;

-- Removes erased messages from the key version index. A key with no other messages is removed entirely, and its next
-- version is marked as spent, so that it is never assigned. Returns the keys that remain, and so keep their versions.
-- If an erased message held a key's latest version, or its latest trimmed one, a tombstone preserves that version, as
-- recorded by a stream.indexed event. It also counts the erasure, so that all bases are checked again: the stream of a
-- message that has left the log is unknown.
create function leat_core.forget_versions(wanted jsonb, messages jsonb, actor text) returns table (channel_id integer, routing_key text)
language plpgsql set search_path = '' set enable_seqscan = off set plan_cache_mode = force_generic_plan as $$
#variable_conflict use_column
declare
    k     record;
    spent leat.spent_versions[];
begin
    insert into leat.erasure_count as n (erasures) values (1) on conflict (singleton) do update set erasures = n.erasures + 1;
    for k in select * from leat_core.erased_keys(wanted, messages) loop
        if not (k.stays or k.others) then
            spent := spent || array(
                select row(s.highest + 1, s.highest + 1, k.channel, leat_core.key_pseudonym(k.channel, k.name))::leat.spent_versions
                from leat_core.key_state(k.channel, k.name) s
                where not s.blank);
            delete from leat.stream_keys s where s.channel_id = k.channel and s.routing_key = k.name;
            continue;
        end if;
        delete from leat.stream_keys s where s.channel_id = k.channel and s.stream_offset = any (k.offsets);
        k.tombstone := case when k.head = any (k.versions) then k.head when k.tombstone = any (k.versions) then k.tombstone end;
        if k.tombstone is not null then
            delete from leat.stream_keys s where s.channel_id = k.channel and s.routing_key = k.name and s.stream_offset is null;
            insert into leat.stream_keys (channel_id, routing_key, version) values (k.channel, k.name, k.tombstone);
            perform leat_core.fence();
            insert into leat.events (kind, channel_id, routing_key, actor, data)
            values ('stream.indexed', k.channel, k.name, actor, jsonb_build_object('erasedVersion', k.tombstone, 'message', k.last));
        end if;
        return query select k.channel, k.name;
    end loop;
    insert into leat.spent_versions select * from unnest(spent);
    perform leat_core.record_spent(spent, actor);
end
$$;
