-- Helpers of leat_core.write_messages that group new messages into batches, assign their ids and offsets, and append
-- events to the log. They inherit its search_path and planner settings.

-- Returns the array of the numbers from 1 to size, without starting a statement.
create function leat_core.series(size integer) returns integer[]
language sql immutable as $$
    select array_positions(array_fill(true, array[size]), true)
$$;

-- Builds a parcel without a due time, expiry or priority. Its run size (messages per run) keeps runs below
-- PostgreSQL's 2 kB compression threshold. In a queue with key_concurrency, its runs never mix routing keys.
create function leat_core.parcel(
    channel integer, mode text, key_concurrency integer, keys text[], ids bigint[],
    origins bigint[] default null, parents bigint[] default null, actor text default null, headers jsonb default null
) returns leat.parcel
language sql stable as $$
    select row(channel, mode, case
            when keys[1] = all (keys) then case when origins is null then 200 else 100 end
            when key_concurrency > 0 then 1
            when ids[cardinality(ids)] - ids[1] >= leat_core.mixed_width()
                then leat_core.narrow_size(ids, 1600 / (16 + pg_column_size(keys) / cardinality(keys)))
            else 1600 / (16 + pg_column_size(keys) / cardinality(keys)) end,
        null, null, null, null, null, actor, headers, case when keys[1] = all (keys) then keys[1] end, keys, ids, origins, parents)::leat.parcel
$$;

-- Sets the due time, expiry and priority of a parcel for a queue. Returns null if its messages differ in these, or
-- expire so soon that they need extra time to reach a consumer (leat_core.hand_over).
create function leat_core.schedule_parcel(
    now_ timestamptz, queue leat.channels, p leat.parcel, priorities smallint[], due_ats timestamptz[], expires_ats timestamptz[]
) returns leat.parcel[]
language plpgsql stable as $$
begin
    if cardinality(p.ids) > 1 then
        if array_remove(priorities, priorities[1]) <> '{}' or array_remove(due_ats, due_ats[1]) <> '{}'
            or array_remove(expires_ats, expires_ats[1]) <> '{}'
        then
            return null;
        end if;
    end if;
    p.due_at := due_ats[1];
    p.expires_at := leat_core.expiry(now_, due_ats[1], expires_ats[1], queue.message_ttl);
    p.priority := leat_core.priority(priorities[1], queue.mode, queue.max_priority);
    return case when (queue.amqp is not null and p.expires_at < leat_core.expiry_cutoff(now_)) is not true then array[p] end;
end
$$;

-- Returns a message's effective priority in a queue, with null for 0.
create function leat_core.priority(given smallint, mode text, max_priority smallint) returns smallint
language sql immutable as $$
    select case when mode = 'standard' and given > 0 then nullif(least(given, max_priority), 0::smallint) end
$$;

-- Assigns ids and offsets to arrivals (one per message and destination), applies their channels' TTL and maximum
-- priority, and groups them into parcels. Arrivals in the channel published_to are the
-- messages themselves; all others are copies.
create function leat_core.pack(
    now_ timestamptz, targets leat.channels[], published_to integer,
    msg_indexes integer[], channels integer[], keys text[], -- one element per message and destination; the other arrays have one per message
    origins bigint[], parents bigint[], actors text[], headers jsonb[], priorities smallint[], due_ats timestamptz[],
    expires_ats timestamptz[], payloads bytea[],
    out parcels leat.parcel[],
    out ids     bigint[] -- one id per message and destination
)
language plpgsql as $$
declare
    target      leat.channels;
    p           leat.parcel;
    has_options boolean := num_nonnulls(priorities, due_ats, expires_ats, headers) > 0;
    copies      boolean;
    low         integer;      -- index of the first message bound for the current target channel
    high        integer := 0; -- index of the last message bound for the current target channel
    by_priority integer[];    -- the messages for the current target, sorted by priority; null: in the given order
    head        bigint;       -- the stream offset of the next batch of messages
    i           integer;
    n           integer;
    m           integer;      -- index of the next message; n is the index of the current one
    p_ids       bigint[];     -- ids of the batch being built; a local array grows in place, unlike a record field
    p_keys      text[];
    p_origins   bigint[];
    p_parents   bigint[];
    handed      record;
begin
    foreach target in array targets loop
        low := high + 1;
        copies := target.id is distinct from published_to;
        while channels[high + 1] = target.id loop
            high := high + 1;
            if copies then
                ids[high] := nextval('leat.position_seq');
            else
                ids[high] := origins[msg_indexes[high]];
            end if;
        end loop;
        continue when high < low or (target.mode = 'stream' and not copies); -- messages published directly to a stream need not be packed into batches
        head := null;
        by_priority := null;
        if target.mode = 'stream' then
            head := leat_core.take_offset(target.id, high - low + 1, leat_core.payload_bytes(msg_indexes[low:high], payloads, origins));
        elsif priorities is not null and high > low and target.mode = 'standard' then
            by_priority := array(select a from generate_series(low, high) a order by least(coalesce(priorities[msg_indexes[a]], 0), target.max_priority), a);
        end if;

        for k in low .. high loop
            i := coalesce(by_priority[k - low + 1], k);
            n := msg_indexes[i];
            p_ids := p_ids || ids[i];
            p_keys := p_keys || keys[i];
            if copies then
                p_origins := p_origins || origins[n];
                if parents is not null then
                    p_parents := p_parents || parents[n];
                end if;
            end if;
            if k < high and cardinality(p_ids) < 1000 then
                continue when not (copies or has_options);
                m := msg_indexes[coalesce(by_priority[k - low + 2], k + 1)];
                continue when (not copies or actors[m] is not distinct from actors[n]) and (not has_options or
                    (priorities[m], due_ats[m], expires_ats[m], headers[m]) is not distinct from (priorities[n], due_ats[n], expires_ats[n], headers[n]));
            end if;

            p := leat_core.parcel(target.id, target.mode, target.key_concurrency, p_keys, p_ids, p_origins, nullif(p_parents, p_origins),
                actors[n], headers[n]);
            if head is not null then
                p.first_offset := head;
                head := head + cardinality(p_ids);
            elsif has_options or target.message_ttl > '0' then
                p.due_at := due_ats[n];
                p.expires_at := leat_core.expiry(now_, due_ats[n], expires_ats[n], target.message_ttl);
                p.priority := leat_core.priority(priorities[n], target.mode, target.max_priority);
                if target.amqp is not null and p.expires_at < leat_core.expiry_cutoff(now_) and p.due_at is null then
                    handed := leat_core.hand_over(now_, target, parcels, p);
                    parcels := handed.parcels;
                    p := handed.rest;
                end if;
            end if;
            parcels := parcels || p;
            exit when k = cardinality(msg_indexes);
            p_ids := null;
            p_keys := null;
            p_origins := null;
            p_parents := null;
        end loop;
    end loop;
end
$$;

-- Returns when a message expires in a queue whose TTL is ttl. That TTL starts when the message is due.
create function leat_core.expiry(now_ timestamptz, due_at timestamptz, expires_at timestamptz, ttl interval) returns timestamptz
language sql stable as $$
    select least(expires_at, greatest(now_, due_at) + nullif(ttl, '0'))
$$;

-- Returns the expiry times and event data of new messages, after applying their own channel's TTL and maximum priority,
-- and any extra time that leat_core.hand_over has granted.
create function leat_core.apply_policy(
    now_ timestamptz, entry leat.channels, size integer, ids bigint[], parcels leat.parcel[], priorities smallint[], dedup_ids text[],
    due_ats timestamptz[], inout expires_ats timestamptz[], inout data jsonb[]
)
language plpgsql stable as $$
begin
    for n in 1 .. size loop
        expires_ats[n] := leat_core.expiry(now_, due_ats[n], expires_ats[n], entry.message_ttl);
        data[n] := case when priorities[n] > entry.max_priority then
            jsonb_strip_nulls(jsonb_build_object('priority', entry.max_priority, 'dedupId', dedup_ids[n])) end;
    end loop;
    if entry.amqp is not null and entry.kind = 'queue' and leat_core.expiry_cutoff(now_) > any (expires_ats) then
        expires_ats := array(
            select h.expires_at
            from unnest(ids) with ordinality m (id, n)
            left join (select unnest(p.ids) as id, p.expires_at from unnest(parcels) p) h on h.id = m.id
            order by m.n);
    end if;
end
$$;

-- Adds further fields to the data of each new message's event.
create function leat_core.add_extras(size integer, extras jsonb[], dedup_ids text[], inout data jsonb[])
language plpgsql stable as $$
begin
    for n in 1 .. size loop
        data[n] := coalesce(coalesce(data[n], jsonb_set('{}', '{dedupId}', to_jsonb(dedup_ids[n])), '{}') || extras[n], data[n]);
    end loop;
end
$$;

-- Returns the total payload size of the messages with the given indexes. For copies, it reads the payloads from the
-- log.
create function leat_core.payload_bytes(msg_indexes integer[], payloads bytea[], origins bigint[], out bytes bigint)
language plpgsql stable as $$
declare
    n integer;
begin
    if payloads is null then
        select coalesce(sum(octet_length(e.payload)), 0) into bytes from leat_core.contents_at(array(select origins[u] from unnest(msg_indexes) u)) e;
        return;
    end if;
    bytes := 0;
    foreach n in array msg_indexes loop
        bytes := bytes + octet_length(payloads[n]);
    end loop;
end
$$;

-- Moves the end of a stream, and returns the offset of the first new message. The caller has taken
-- the lock of the stream in an earlier statement. So offsets are in the order of the commits. They
-- have no gaps, because a transaction that rolls back gives its offsets back.
--
-- The search for the greatest offset finds the current row first, even if a held snapshot keeps
-- many old versions. A transaction whose own snapshot is old finds an old version, and gets a
-- serialization failure. If the stream is closed, there is no row to change.
create function leat_core.take_offset(stream integer, messages bigint, bytes bigint) returns bigint
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    head bigint;
begin
    update leat.stream_heads h
    set next_offset = h.next_offset + messages, bytes = h.bytes + bytes
    where h.channel_id = stream
      and h.next_offset = (select s.next_offset from leat.stream_heads s where s.channel_id = stream order by s.next_offset desc limit 1)
      and not h.closed
    returning h.next_offset into head;
    if not found then
        raise exception 'The stream % is closed: it takes no more messages.', (select to_json(c.name) from leat.channels c where c.id = stream)
            using errcode = 'LE038';
    end if;
    return head - messages;
end
$$;

-- Returns the offset of each new message that a stream stores.
create function leat_core.take_offsets(stream integer, payloads bytea[], statuses leat.write_status[], out offsets bigint[])
language plpgsql as $$
declare
    stored integer[] := coalesce(array_positions(statuses, 'stored'), leat_core.series(cardinality(payloads)));
    head   bigint;
begin
    offsets := array_fill(null::bigint, array[cardinality(payloads)]);
    if stored <> '{}' then
        head := leat_core.take_offset(stream, cardinality(stored), leat_core.payload_bytes(stored, payloads, null));
        for i in 1 .. cardinality(stored) loop
            offsets[stored[i]] := head + i - 1;
        end loop;
    end if;
end
$$;

-- Appends a message.copied event for each parcel of copies, and for each actor a message.routed event that names the
-- parents and these events.
create function leat_core.log_copies(now_ timestamptz, cause text, source integer, parcels leat.parcel[], versioned integer[]) returns void
language plpgsql as $$
declare
    parcel           leat.parcel;
    actors           text[];
    routed           bigint[]; -- per actor: the position of its message.routed event
    copies           leat.parcel[];
    routed_positions bigint[]; -- per batch of copies: the position of its actor's message.routed event
    positions        bigint[]; -- per batch of copies: the position of its message.copied event
    key_versions     jsonb[];  -- per batch of copies: their key versions
begin
    parcel := parcels[cardinality(parcels)];
    if cause = 'link' and versioned is null and parcel.origins is not null and parcels[cardinality(parcels) - 1].origins is null then
        -- A single batch of copies needs no grouping by actor: just draw the positions of its two events.
        positions := array[nextval('leat.position_seq'), nextval('leat.position_seq')];
        insert into leat.events (position, at, kind, channel_id, actor, message_ids, data,
            stream_offset, routing_key, priority, due_at, expires_at, origin_ids)
        values (positions[1], now_, 'message.routed', source, parcel.actor, parcel.origins, jsonb_build_object('cause', cause, 'to', positions[2:]),
                null, null, null, null, null, null),
            (positions[2], now_, 'message.copied', parcel.channel_id, parcel.actor, parcel.ids, leat_core.copied_data(positions[1], null, parcel.routing_key, parcel.keys),
                parcel.first_offset, parcel.routing_key, parcel.priority, parcel.due_at, parcel.expires_at, parcel.origins);
        return;
    end if;
    foreach parcel in array parcels loop
        continue when parcel.origins is null;
        if array_position(actors, parcel.actor) is null then
            actors := actors || parcel.actor;
            routed := routed || nextval('leat.position_seq');
        end if;
        copies := copies || parcel;
        routed_positions := routed_positions || routed[array_position(actors, parcel.actor)];
        positions := positions || nextval('leat.position_seq');
        if parcel.channel_id = any (versioned) then
            key_versions[cardinality(positions)] := jsonb_build_object('keyVersions', leat_core.index_copies(parcel, positions[cardinality(positions)]));
        end if;
    end loop;
    insert into leat.events (position, at, kind, channel_id, actor, message_ids, data,
        stream_offset, routing_key, priority, due_at, expires_at, headers, origin_ids)
    select routed[a], now_, 'message.routed'::leat.event_kind, source, actors[a],
        array(select distinct unnest(coalesce(copies[i].parents, copies[i].origins)) from (select unnest(r.own) as i) o order by 1),
        jsonb_build_object('cause', cause, 'to', array(select positions[unnest(r.own)])), null, null, null, null, null, null, null
    from (select a, array_positions(routed_positions, routed[a]) as own from (select generate_subscripts(routed, 1) as a) s) r
    union all
    select positions[p.ordinality], now_, 'message.copied', p.channel_id, p.actor, p.ids,
        leat_core.copied_data(routed_positions[p.ordinality], p.parents, p.routing_key, p.keys) || coalesce(key_versions[p.ordinality], '{}')
            -- An erasure removes the headers, but a reconciliation still has to know the recall.
            || case when cause = 'republish' and p.headers ? 'leat-recall' then jsonb_build_object('recall', (p.headers ->> 'leat-recall')::bigint) else '{}' end,
        p.first_offset, p.routing_key, p.priority, p.due_at, p.expires_at, p.headers, p.origins
    from unnest(copies) with ordinality p;
end
$$;

-- Returns the data of a message.copied event.
create function leat_core.copied_data(routed bigint, parents bigint[], routing_key text, keys text[]) returns jsonb
language sql stable as $$
    select case
        when parents is not null then jsonb_strip_nulls(jsonb_build_object('from', routed, 'parents', parents, 'keys', case when routing_key is null then keys end))
        when routing_key is null then jsonb_build_object('from', routed, 'keys', keys)
        else jsonb_build_object('from', routed) end
$$;
