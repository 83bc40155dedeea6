-- Finds the messages to erase, and the other events that contain data from them.

-- Finds the published messages to erase, and returns their IDs in origins. Selecting a copy selects its original.
--
-- If ids is given, it selects those messages. Otherwise it searches part of the position range (after, upto]. One call
-- covers either the events that the key index lists for the key or channel, up to about 50,000 copies, or else 100,000
-- positions. It selects messages with the given routing key and headers that were published or copied to the channel,
-- which may since have been deleted. A null condition matches everything. An already erased message is selected again
-- if an earlier release left its routing key in place.
--
--   next     the position up to which the log has been searched
--   fresh    how many of the selected messages are not erased yet
--   gone     the requested IDs that retention or a restore has removed from the log
create function leat_core.find_erasable(
    ids      bigint[],
    channel  text,
    key      text,
    headers  jsonb,   -- headers to match, in the format of leat_core.has_headers
    after    bigint,
    upto     bigint,
    page     integer, -- maximum number of messages, unless a single event has more; null: unlimited
    out next    bigint,
    out origins bigint[],
    out fresh   bigint,
    out gone    bigint[]
)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    channels         integer[] := case when channel is not null then array(select c.id from leat.channels c where c.name = find_erasable.channel) end;
    names            text[] := (select array_agg(n) from jsonb_array_elements(find_erasable.headers) h, jsonb_object_keys(h -> 0) n);
    chosen           record;
    candidate_events bigint[]; -- the events that may match; null: any
begin
    if channels = '{}' then
        raise exception 'There never was a channel %.', to_json(channel) using errcode = 'LE002', column = 'channel';
    end if;
    if ids is not null then
        next := upto;
        select coalesce(array_agg(distinct e.position) filter (where e.position is not null), '{}') as origins,
            count(distinct e.position) filter (where e.payload is not null) as fresh,
            array_agg(o.id) filter (where o.origin is null) as missing
        into chosen
        from (
            select u.id, coalesce(
                (select e.position from leat_core.event(u.id) e where e.kind = 'message.published'),
                (select c.origin_ids[array_position(c.message_ids, u.id)] from leat_core.closed_events(array[leat_core.copied_at(u.id)]) c)) as origin
            from unnest(find_erasable.ids) u (id)
            offset 0
        ) o
        left join lateral leat_core.event(o.origin) e on true;
        gone := array(
            select m.id from unnest(chosen.missing) m (id)
            where m.id < greatest((select b.first_position from leat.log_begin b), (select greatest(h.restored, h.advanced) from leat.home h))
            order by m.id);
        if cardinality(gone) < cardinality(chosen.missing) then
            raise exception 'There is no message % in the log.', (select m.id from unnest(chosen.missing) m (id) where m.id <> all (gone) limit 1)
                using errcode = 'LE008', column = 'messageIds';
        end if;
    else
        -- Start the search range at the next existing event, because a database restore leaves a large gap in the log
        -- positions.
        after := (select e.position - 1 from leat_core.next_event(after + 1) e);
        next := upto;
        if after < upto then
            select p.last, p.positions into next, candidate_events from leat_core.search_index(find_erasable.key, null, channels, after + 1, upto, false, 10000) p;
            next := least(next, case when candidate_events is null then after + 100000 end);
        end if;
        if candidate_events = '{}' then -- return early: an empty array defeats partition pruning, and would lock all partitions
            select '{}', 0 into origins, fresh;
            return;
        elsif candidate_events is not null then -- stop at 50,000 message copies: all are read, and one event may record thousands
            next := coalesce((
                select c.position
                from (
                    select e.position, sum(cardinality(e.origin_ids)) over (order by e.position rows unbounded preceding) as copies
                    from leat.events e
                    where e.position > after and e.position <= next and e.position = any (candidate_events) and e.origin_ids is not null
                ) c
                where c.copies >= 50000
                order by c.position
                limit 1), next);
        end if;
        select coalesce(array_agg(distinct f.origin) filter (where f.taken), '{}') as origins,
            count(distinct f.origin) filter (where f.taken and f.size is not null) as fresh, min(f.position) filter (where not f.taken) as rest
        into chosen
        from (
            -- Include all messages of the first event even if they exceed the page size, because a page cannot start in
            -- the middle of an event.
            select f.origin, f.position, f.size, page is null or f.position = first_value(f.position) over w or (row_number() over w <= page
                and coalesce(sum(f.size) over w - f.size, 0) < 67108864) as taken -- caps the payload bytes per page, which must be read for hashing
            from (
                (
                    select e.position as origin, e.position, octet_length(e.payload) as size
                    from leat.events e
                    where e.position > after and e.position <= next and (candidate_events is null or e.position = any (candidate_events))
                      and e.kind = 'message.published' and (e.payload is not null or e.routing_key <> '')
                      and (channels is null or e.channel_id = any (channels))
                      and (find_erasable.key is null or e.routing_key = find_erasable.key)
                      and (names is null or (e.headers ?& names and leat_core.has_headers(e.headers, find_erasable.headers)))
                    order by e.position
                    limit page + 1 -- the extra row tells where the next page begins
                )
                union all
                select o.position, c.events[o.ordinality], octet_length(o.payload)
                from (
                    select array_agg(e.position order by i.origin, e.position) as events, array_agg(i.origin order by i.origin, e.position) as origins
                    from leat.events e
                    cross join lateral rows from (unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys')) i (origin, key)
                    where e.position > after and e.position <= next and (candidate_events is null or e.position = any (candidate_events))
                      and (channels is not null or find_erasable.key is not null)
                      and e.kind = 'message.copied' and e.origin_ids is not null
                      and (channels is null or e.channel_id = any (channels))
                      and (find_erasable.key is null or coalesce(e.routing_key, i.key) = find_erasable.key)
                ) c
                cross join lateral leat_core.closed_events(c.origins) with ordinality o
                where (o.payload is not null or find_erasable.key <> '')
                  and (names is null or (o.headers ?& names and leat_core.has_headers(o.headers, find_erasable.headers)))
                  -- Skip a copy if the search already matches its origin's publish event.
                  and (o.channel_id <> all (channels) or o.routing_key <> find_erasable.key)
            ) f
            window w as (order by f.position, f.origin)
        ) f;
        next := coalesce(chosen.rest - 1, next);
    end if;
    origins := chosen.origins;
    fresh := chosen.fresh;
end
$$;

-- Reports whether headers match a filter. wanted has a pair of JSON objects per header, with the value as a number and
-- as a string (erasure.Headers). Either one may match.
create function leat_core.has_headers(headers jsonb, wanted jsonb) returns boolean
language sql immutable as $$
    select bool_and(headers @> (w.pair -> 0) or headers @> (w.pair -> 1)) from jsonb_array_elements(wanted) w (pair)
$$;

-- Returns the events in [low, high) that published or copied these messages.
create function leat_core.arrivals_of(origins bigint[], low bigint, high bigint) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    wanted       int8multirange := leat_core.id_set(origins);
    search_range record;
begin
    return query select o from unnest(origins) o where o >= low and o < high;
    for search_range in select * from leat_core.index_ranges(leat_core.message_terms(origins), greatest(low, lower(wanted)), high) loop
        return query
        select e.position
        from leat.events e
        where e.position between search_range.first and search_range.last and (search_range.positions is null or e.position = any (search_range.positions))
          and e.origin_ids is not null and wanted @> any (e.origin_ids);
    end loop;
end
$$;

-- A Durable Stream that is forked in the middle of a message republishes a prefix of that message. For the messages at
-- these offsets, returns such prefixes, or the original if the message is itself a prefix.
create function leat_core.fork_relatives(channels integer[], offsets bigint[]) returns setof bigint
language sql stable set search_path = '' as $$
    with cuts as materialized (
        select f.id as fork, (f.durable_stream #>> '{fork,offset}')::bigint as place, (
            select s.id from leat.channels s where s.name = f.durable_stream #>> '{fork,source}' and s.id < f.id order by s.id desc limit 1) as source
        from leat.channels f
        where f.durable_stream #> '{fork,subOffset}' > '0' and cardinality(channels) > 0
    ), parts as materialized (
        select c.*, e.position
        from cuts c
        join unnest(channels, offsets) u (channel, place) on u.place = c.place and u.channel in (c.fork, c.source)
        join lateral leat_core.stream_event(c.fork, c.place) s on s.stream_offset = c.place
        join lateral leat_core.event(s.position) e on e.kind = 'message.published'
    )
    select p.position from parts p
    union
    select m.origin_id from parts p, leat_core.stream_messages(p.source, p.place, 1) m where m.stream_offset = p.place
$$;

-- Returns the messages in [low, high) that may be snapshots of these keys of a stream; erasure.Snapshot decides. They may be in
-- any other channel, even if that has trimmed them or was deleted. The key index lacks the empty key, so its snapshots are found only
-- while a versioned stream has them.
create function leat_core.snapshot_candidates(stream integer, keys text[], low bigint, high bigint) returns table (id bigint, key text, payload bytea)
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    named        text[] := array_remove(keys, '');
    member       constant bytea := 'asis"'; -- Go's client.Snapshot is encoded with Basis
    search_range record;
begin
    for search_range in
        select * from leat_core.index_ranges(array(select leat_core.key_term(k) from unnest(named) k), low, high) where named <> '{}'
    loop
        return query
        select e.position, e.routing_key, e.payload
        from leat.events e
        where e.position between search_range.first and search_range.last and (search_range.positions is null or e.position = any (search_range.positions))
          and e.kind = 'message.published' and e.routing_key = any (named) and e.channel_id <> stream and position(member in e.payload) > 0;
    end loop;
    if '' = any (keys) then
        return query
        select e.position, '', e.payload
        from leat_core.closed_events(array(
            select k.message_id
            from leat.channels c
            join leat.stream_keys k on k.channel_id = c.id and k.routing_key = ''
            where c.versioned and c.id <> stream and k.message_id >= low and k.message_id < high
            order by 1)) e
        where position(member in e.payload) > 0;
    end if;
end
$$;

-- Returns the producer.advanced events in [low, high) that were written by the same publish requests as the given
-- messages. To find them, it relies on two facts: the messages of one request share a timestamp, and the request writes
-- its events before the next message of the stream.
create function leat_core.producers_of(origins bigint[], low bigint, high bigint) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
begin
    -- Narrow the search to end one log partition after the last message. The events of its publish request cannot lie
    -- beyond that.
    select greatest(producers_of.low, min(o)), least(producers_of.high, (
        select c.high from leat.closed_partitions c where c.high > (select max(o) from unnest(origins) o) order by c.high offset 1 limit 1))
    into low, high
    from unnest(origins) o;
    return query
    select p.position
    from (
        select e.channel_id, e.at, max(e.position) as position, max(e.stream_offset) as place
        from leat.events e
        where e.position = any (origins) and e.stream_offset is not null
        group by e.channel_id, e.at
    ) m
    cross join lateral (
        select p.position
        from leat_core.events_in(low, high) p
        where p.kind = 'producer.advanced' and leat_core.is_rare(p.kind, p.data) and p.channel_id = m.channel_id and p.position > m.position
        order by p.position
        limit 2
    ) p
    where p.position < coalesce((
        select n.position from leat_core.events_in(low, high) n
        where n.channel_id = m.channel_id and n.stream_offset > m.place and n.at <> m.at
        order by n.stream_offset
        limit 1), 9223372036854775807);
end
$$;

-- Returns the other events in [low, high) that may contain data from the messages; erasure.Subject makes the final
-- decision. ids lists the messages and their copies, channels their channels (null: unknown), keys their routing keys,
-- and producers their producer IDs.
-- kinds: personal - arrives + fails + message.redriven + schedule.advanced
create function leat_core.echoes_of(ids bigint[], channels integer[], keys text[], producers text[], low bigint, high bigint) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    wanted       int8multirange := leat_core.id_set(ids);
    search_from  bigint := greatest(low, coalesce(lower(wanted), 9223372036854775807));
    search_range record;
begin
    -- Find the messages' events through the key index, which lists them under search terms derived from the message IDs
    -- (see leat_core.entries_in).
    for search_range in select * from leat_core.index_ranges(leat_core.message_terms(ids), search_from, high) loop
        begin -- this subtransaction is rolled back to release its partition locks, as in leat_core.walk
            return query
            select e.position
            from leat.events e
            where e.position between search_range.first and search_range.last and (search_range.positions is null or e.position = any (search_range.positions))
              and e.message_ids is not null and (channels is null or e.channel_id = any (channels))
              and (e.kind in ('message.retried', 'message.lease_expired', 'message.discarded', 'message.dead_lettered')
                  or e.kind = 'message.delivered' and e.routing_key <> ''
                  or e.kind = 'message.redriven' and e.data ? 'correction')
              and (wanted @> any (e.message_ids) or wanted && e.message_ranges);
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
    end loop;
    -- These queries open only the partitions that have events of the relevant kinds.
    return query
    select w.position
    from leat_core.walk($q$
        select e.position from leat.events e
        where e.channel_id is null and e.message_ids is not null and e.kind = 'log.dropped' and e.position >= $1 and e.position < $2
    $q$, leat_core.parts(low - 1, high - 1, '{log.dropped}')) w (position bigint)
    union all
    select e.position
    from leat_core.rare_log(array['circuit.opened', 'circuit.half_opened', 'circuit.closed', 'stream.indexed', 'point.altered', 'mirror.skipped',
        'schedule.declared', 'config.applied', 'catalog.snapshot']::leat.event_kind[], low - 1, high - 1) e
    where case
        when e.routing_key is not null then e.routing_key = any (keys)
        when e.kind in ('stream.indexed', 'point.altered') then (channels is null or e.channel_id = any (channels)) and not e.data ? 'spentVersions'
        when e.kind = 'catalog.snapshot' then e.data ->> 'table' in ('schedules', 'configuration', 'stream_producers')
        else e.kind in ('mirror.skipped', 'schedule.declared', 'config.applied') end
    union all
    select e.position
    from leat_core.rare_log('{schedule.advanced}', search_from - 1, high - 1, channels) e
    where wanted @> (e.data ->> 'message_id')::bigint
    union all
    select e.position
    from leat_core.rare_log('{producer.advanced}', low - 1, high - 1, channels) e
    where producers <> '{}' and e.data ->> 'producer' = any (array_remove(producers, ''));
    -- Search for projection errors only if there is a custom projection: the errors of the built-in ones contain no
    -- message data.
    if exists (select from leat.projections p where p.name not in ('statistics', 'failures', 'consumers', 'causes')) then
        for search_range in select * from leat_core.index_ranges('{0}', search_from, high) loop
            return query
            select e.position
            from leat.events e
            where e.position between search_range.first and search_range.last and (search_range.positions is null or e.position = any (search_range.positions))
              and e.kind in ('projection.failed', 'projection.retried', 'projection.skipped');
        end loop;
    end if;
end
$$;

-- On queues with key_concurrency, message.delivered events record routing keys. These functions find such keys for an
-- erasure (see eventstore/erasure/deliveries.go). Events that refer to an erased message directly are found by
-- leat_core.echoes_of.

-- Returns the other events appended by the same leasing queries as the given delivery events. It searches only nearby
-- log positions: such a query allocates its positions back to back, with only a few events of concurrent transactions
-- in between.
create function leat_core.rest_of_claims(deliveries bigint[]) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    near record;
begin
    for near in
        select d.channel_id, array_agg(distinct d.at) as times, unnest(range_agg(int8range(d.position - 100000, d.position + 100000))) as span
        from leat_core.closed_events(deliveries) d
        where d.position is not null
        group by d.channel_id
    loop
        return query
        select e.position
        from leat_core.events_in(lower(near.span), upper(near.span)) e
        where e.channel_id = near.channel_id and e.message_ids is not null and e.kind = 'message.delivered'
          and e.routing_key <> '' and e.at = any (near.times) and e.position <> all (deliveries);
    end loop;
end
$$;

-- Returns the deliveries in [low, high) with the given routing key. A search by message may miss them, if retention
-- dropped the message or an earlier release erased it. channels restricts the queues; null means all.
create function leat_core.deliveries_with_key(key text, channels integer[], low bigint, high bigint) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    search_range record;
begin
    for search_range in select * from leat_core.index_ranges(array[leat_core.key_term(key)], low, high) loop
        return query
        select e.position
        from leat.events e
        where e.position between search_range.first and search_range.last and (search_range.positions is null or e.position = any (search_range.positions))
          and e.message_ids is not null and e.kind = 'message.delivered' and e.routing_key = key and (channels is null or e.channel_id = any (channels));
    end loop;
end
$$;
