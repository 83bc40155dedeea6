-- The routing, locking and validation steps of leat_core.write_messages. They inherit its search path and planner
-- settings. The array of per-message statuses stays null as long as every message can be stored.

-- Returns an array of the given size, filled with one status.
create function leat_core.statuses(size integer, status leat.write_status default 'stored') returns leat.write_status[]
language sql immutable as $$
    select array_fill(status, array[size])
$$;

-- Reports whether the queue views are lost. Refuses a publish while the disk is almost full.
create function leat_core.check_views(publishing boolean, out views_lost boolean)
language plpgsql as $$
begin
    if publishing and exists (select from leat.views_alive v where v.low_until > clock_timestamp()) then
        raise exception 'The disk of the database is almost full, so publishes are refused. Acks and recoveries go on. leat status tells how much space is missing.' using errcode = 'LE080',
            hint = 'Give the database more space, or set a retention of the log.';
    end if;
    views_lost := not exists (select from leat.views_alive);
end
$$;

-- Lists the destinations of messages and their copies, and groups those channels by the handling that they need, such
-- as FIFO queues and streams. Most parameters are passed through from leat_core.write_messages. If all messages go to
-- one channel (single_target) and the caller has found the routes to be current, target is that channel's row.
create function leat_core.find_arrivals(
    entry leat.channels, routing_keys text[], headers jsonb[], origins bigint[], version bigint, single_target integer, target leat.channels,
    msg_indexes integer[], channels integer[], keys text[]
) returns leat.routing
language plpgsql as $$
#variable_conflict use_variable
declare
    size      integer := cardinality(routing_keys);
    targets   leat.channels[] := '{}';
    fifos     integer[]; -- FIFO targets; a local array grows in place, unlike a field of the result
    streams   integer[];
    versioned integer[];
    limited   integer[];
    linked    integer[];
    names     text[];
    stale     boolean;
begin
    if single_target is not null then
        msg_indexes := leat_core.series(size);
        channels := array_fill(single_target, array[size]);
        keys := routing_keys;
    end if;
    if target.id = single_target then
        targets := array[target];
    elsif version is null and channels <> '{}' then -- the caller has routed the messages in this transaction
        targets := array(select c from leat.channels c where c.id = any (channels) order by c.id);
    elsif entry.linked and channels is null or version is not null then
        select array(select c from leat.channels c where c.id = any (channels) order by c.id) into targets
        from leat.route_versions v
        where v.channel_id = entry.id and v.version = version;
        if not found then
            stale := true;
            select f.msg_indexes, f.channels, f.keys, array(select c from leat.channels c where c.id = any (f.channels) order by c.id)
            into msg_indexes, channels, keys, targets
            from leat_core.route(entry.id, routing_keys, headers, origins) f;
        end if;
    end if;
    if entry.kind <> 'exchange' then
        msg_indexes := leat_core.series(size) || msg_indexes;
        channels := array_fill(entry.id, array[size]) || channels;
        keys := routing_keys || keys;
        targets := entry || targets;
    end if;
    foreach target in array targets loop
        if target.id <> entry.id then
            linked := linked || target.id;
            names := names || target.name;
        end if;
        if target.mode = 'fifo' then
            fifos := fifos || target.id;
        elsif target.mode = 'stream' then
            streams := streams || target.id;
            if target.versioned then
                versioned := versioned || target.id;
            end if;
        end if;
        if target.limit_messages + target.limit_bytes > 0 then
            limited := limited || target.id;
        end if;
    end loop;
    return row(msg_indexes, channels, keys, targets, fifos, streams, versioned, limited, linked, names, stale)::leat.routing;
end
$$;

-- Raises a serialization failure if a channel or leat.views_alive has changed since the snapshot
-- of the transaction. An old snapshot does not show a deletion, a channel's first link, or a
-- rebuild of the views. Messages would be lost then. The function releases its row locks at once,
-- so that no transaction waits for them.
create function leat_core.check_snapshot(channels integer[]) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    perform from leat.channels c where c.id = any (channels) for share skip locked;
    perform from leat.views_alive for share skip locked;
    raise exception 'rolled back' using errcode = 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;

-- Takes the append locks for all destinations: per routing key for the queues in fifos, and per channel for those in
-- serial. A message gets the status busy if another transaction holds any of its locks.
create function leat_core.hold_keys(
    size integer, msg_indexes integer[], channels integer[], keys text[], fifos integer[], serial integer[], wait boolean, timeout_ms integer
) returns leat.write_status[]
language plpgsql as $$
declare
    locks      integer[];
    refused    integer[];
    before     text;
    channel_id integer;
    room       boolean;
begin
    foreach channel_id in array coalesce(serial, '{}') loop
        locks := locks || leat_core.append_lock(channel_id, '');
    end loop;
    if fifos is not null then
        for i in 1 .. cardinality(msg_indexes) loop
            if channels[i] = any (fifos) then
                locks := locks || leat_core.append_lock(channels[i], keys[i]);
            end if;
        end loop;
    end if;
    if cardinality(locks) > 1 then
        locks := array(select distinct unnest(locks) order by 1);
    end if;
    room := leat_core.room_for_locks(coalesce(cardinality(locks), 0));
    if cardinality(locks) = 1 and leat_core.try_append_lock(locks[1], room) then -- fast path for a single uncontended lock
        return null;
    end if;
    refused := leat_core.take_append_locks(locks, wait, room);
    if refused is null then
        return null;
    elsif timeout_ms > 0 then
        -- Wait in PostgreSQL's lock queue. Repeated try-locks would starve behind the other publishers of a busy
        -- stream.
        locks := array(select leat_core.append_lock(s, '') from unnest(serial) s intersect select unnest(refused) order by 1);
        before := current_setting('lock_timeout');
        begin
            perform set_config('lock_timeout', timeout_ms || 'ms', true);
            perform leat_core.take_append_locks(locks, true, room);
            perform set_config('lock_timeout', before, true);
            refused := array(select unnest(refused) except select unnest(locks));
        exception
            when lock_not_available then null;
        end;
    end if;
    if refused = '{}' then
        return null;
    end if;
    return array(
        select case when m.n in (
            select a.n
            from unnest(msg_indexes, channels, keys) a (n, channel, key)
            where (a.channel = any (fifos) and leat_core.append_lock(a.channel, a.key) in (select unnest(refused)))
               or (a.channel = any (serial) and leat_core.append_lock(a.channel, '') in (select unnest(refused)))
        ) then 'busy' else 'stored' end::leat.write_status
        from generate_series(1, size) m (n));
end
$$;

-- Rejects messages with a causedBy id that is not lower than all ids of this batch, and so cannot be an earlier
-- message. It does not check that each cause exists, which would cost more than writing the message.
create function leat_core.check_causes(extras jsonb[], ids bigint[], inout statuses leat.write_status[])
language plpgsql as $$
begin
    for n in 1 .. cardinality(ids) loop
        if (extras[n] -> 'causedBy' -> -1)::bigint >= ids[1] then
            statuses := coalesce(statuses, leat_core.statuses(cardinality(ids)));
            statuses[n] := 'unknown_cause';
        end if;
    end loop;
end
$$;

-- Reports whether an actor may publish to a channel with this list of producers. The planner inlines this function.
create function leat_core.is_producer(producers text[], actor text) returns boolean
language sql immutable as $$
    select cardinality(producers) = 0 or split_part(coalesce(actor, ''), '/', 1) = any (producers)
$$;

-- Refuses the messages of actors that are not among a channel's producers.
create function leat_core.check_producers(producers text[], size integer, actors text[], inout statuses leat.write_status[])
language plpgsql as $$
begin
    for n in 1 .. size loop
        if not leat_core.is_producer(producers, actors[n]) then
            statuses := coalesce(statuses, leat_core.statuses(size));
            statuses[n] := 'producer_refused';
        end if;
    end loop;
end
$$;

-- Rejects every request that contains a rejected message. drawn has the ids that the write drew for its messages, and ids has
-- the original's id instead wherever a dedup id was taken. If another request has that original and is rejected here, there is
-- no original after all. The message then gets the status busy, so that the broker retries it.
create function leat_core.refuse_requests(requests integer[], drawn bigint[], ids bigint[], inout statuses leat.write_status[])
language plpgsql as $$
declare
    size    integer := cardinality(statuses);
    refused integer[];
    orphans integer[]; -- the messages whose original is rejected
    before  leat.write_status[];
begin
    if ('duplicate' < any (statuses)) is not true then
        return;
    end if;
    requests := coalesce(requests, array_fill(1, array[size]));
    while statuses is distinct from before loop
        before := statuses;
        refused := array(select distinct requests[n] from generate_series(1, size) n where statuses[n] > 'duplicate');
        if ids <> drawn then
            orphans := array(
                select n
                from generate_series(1, size) n, width_bucket(ids[n], drawn) original
                where drawn[original] = ids[n] and requests[original] <> requests[n] and statuses[original] <> 'stored');
        end if;
        statuses := array(
            select case
                when n in (select unnest(orphans)) then 'busy'
                when statuses[n] <= 'duplicate' and requests[n] in (select unnest(refused)) then 'refused_with_request'
                else statuses[n] end
            from generate_series(1, size) n);
    end loop;
end
$$;
