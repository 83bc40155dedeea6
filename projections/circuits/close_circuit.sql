-- Closes a circuit, and recovers the key's dead letters of the given kinds (see leat_core.dead_kind). With renew_ttl, held
-- messages get a new TTL instead of the one that they have kept. The caller holds the lane and the append lock.
--
--   messages  how many dead letters wait in the queue again
--   skipped   how many of these had been skipped
--   expired   how many others have expired instead. Only a close by hand settles them at once
--
-- A redrive or a purge may hold some dead letters without locking the lane. If a user closes the circuit (by = 'hand'), the
-- function waits for them. Otherwise messages is null, and the circuit stays as it is.
create function leat_core.end_circuit(circuit leat.circuits, now_ timestamptz, actor text, kinds text[], by text, renew_ttl boolean default false,
    out messages bigint, out skipped bigint, out expired bigint)
language plpgsql as $$ -- runs under its callers' settings
declare
    times   text := case when by <> 'hand' then 'circuit' when renew_ttl then 'recover' else 'close' end; -- see leat_core.recover_fifo
    dead    tid[];
    page    bigint;
    held    bigint := 0; -- late arrivals
    details jsonb;
begin
    messages := 0;
    skipped := 0;
    expired := 0;
    if circuit.state = 'closed' then -- its row existed only to count failures
        perform leat_core.reset_circuit(circuit, now_);
        return;
    end if;
    while circuit.late_arrivals and (kinds = '{}' or by = 'hand') loop
        page := leat_core.dead_letter_waiting(circuit.channel_id, now_, actor, array[circuit.routing_key]);
        exit when page = 0;
        held := held + page;
        perform leat_core.hold_lanes(circuit.channel_id, array[circuit.routing_key]); -- that may have given up the empty lane
    end loop;
    if kinds <> '{}' then
        dead := leat_core.lock_dead_of_key(circuit.channel_id, circuit.routing_key, by = 'hand');
        if dead is null then
            messages := null;
            return;
        end if;
        select coalesce(array_agg(d.tid), '{}'), coalesce(sum(d.size) filter (where d.kind = 'skipped' and not d.expires), 0),
            coalesce(sum(d.size) filter (where d.expires), 0)
        into dead, skipped, expired
        from (
            select r.ctid as tid, cardinality(r.ids) as size, leat_core.dead_kind(r, circuit) as kind,
                times = 'close' and leat_core.expires_on_close(r.cause, now_) as expires
            from leat.queue_runs r
            where r.ctid = any (dead)
        ) d
        where d.kind = any (kinds);
    end if;
    if by <> 'probe' then -- the event names only a probe that has closed the circuit
        circuit.message_id := null;
    end if;
    details := jsonb_build_object('by', by, 'expired', nullif(expired, 0), 'renewTtl', nullif(renew_ttl, false));
    if kinds = '{}' then
        details := details || jsonb_build_object('messages', held);
    end if;
    messages := leat_core.change_circuit(circuit, 'close', now_, actor, details, dead, times) - expired;
    if by = 'hand' and kinds <> '{}' then
        perform leat_core.skip_expired(circuit.channel_id, circuit.routing_key, now_);
    end if;
end
$$;

-- Reports whether a dead letter expires if a user recovers it by closing its circuit. A failed one starts afresh.
create function leat_core.expires_on_close(cause jsonb, now_ timestamptz) returns boolean
language sql stable as $$
    select cause ->> 'reason' = 'circuit_open' and leat_core.has_expired(cause, now_)
$$;

-- Reports whether a close by hand would let the newest message of a key expire, and deliver an older one. kinds are the dead
-- letters that it recovers, and leaving selects those that a redrive takes away first.
create function leat_core.ends_on_older(circuit leat.circuits, kinds text[], now_ timestamptz, leaving leat.dead_filter default null) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
begin
    if circuit.state is null or circuit.state = 'closed' or kinds = '{}' then
        return false;
    end if;
    return (
        select coalesce(max(m.place) filter (where m.expires) > max(m.place) filter (where not m.expires), false)
        from (
            select leat_core.place_of(r.ids[cardinality(r.ids)], circuit.places) as place, bool_or(r.expires is true) as expires
            from (
                select r.ids, leat_core.expires_on_close(r.cause, now_) as expires
                from leat.queue_runs r
                where r.channel_id = circuit.channel_id and r.routing_key = circuit.routing_key and r.state = $DEAD and r.fifo
                  and leat_core.dead_kind(r, circuit) = any (kinds)
                  and (leaving is not distinct from null or leat_core.count_chosen(r, leaving) < cardinality(r.ids))
                union all -- held messages that were published during a rebuild
                select u.ids, leat_core.expires_on_close(u.cause, now_)
                from leat.unplaced u
                where u.channel_id = circuit.channel_id and u.routing_key = circuit.routing_key and u.state = $DEAD
                union all -- late arrivals, and a probe that waits
                select r.ids, r.expires_at <= now_ from leat_core.lane_runs(circuit.channel_id, circuit.routing_key, 0) r
                union all -- a probe in flight
                select array[a.id], false from unnest(circuit.admitted) a (id)
            ) r
            group by 1
        ) m);
end
$$;

-- Locks all dead letters of a FIFO key, and returns their runs. Without wait, it returns null if another transaction holds some.
create function leat_core.lock_dead_of_key(queue integer, key text, wait boolean) returns tid[]
language plpgsql as $$ -- runs under its callers' settings
declare
    dead tid[];
begin
    loop
        with gone as ( -- held messages that were published during a rebuild
            delete from leat.unplaced u where u.channel_id = queue and u.routing_key = key and u.state = $DEAD returning u.*
        )
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, ids, origins, headers, delivery, cause, died_at)
        select g.channel_id, g.fifo, g.first_id, g.state, g.rank, g.routing_key, g.ids, g.origins, g.headers, g.delivery, g.cause, g.died_at from gone g;
        dead := array(
            select r.ctid from leat.queue_runs r where r.channel_id = queue and r.routing_key = key and r.state = $DEAD and r.fifo for update skip locked);
        if cardinality(dead) = (select count(*) from leat.queue_runs r where r.channel_id = queue and r.routing_key = key and r.state = $DEAD and r.fifo) then
            return dead;
        elsif not wait then
            return null;
        end if;
        -- The transactions that hold these runs may split them. The next iteration finds the remaining parts.
        perform from leat.queue_runs r where r.channel_id = queue and r.routing_key = key and r.state = $DEAD and r.fifo order by r.first_id for update;
    end loop;
end
$$;

-- Settles the expired messages of a key that a user has just resumed. If they become dead letters, these are skipped ones,
-- because they would otherwise open the circuit again. The caller has locked the key in leat.lanes.
create function leat_core.skip_expired(queue integer, key text, now_ timestamptz) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    channel leat.channels;
    runs    tid[] := array(select r.tid from leat_core.lane_runs(queue, key, 0) r where r.expires_at <= now_);
begin
    if runs = '{}' then
        return;
    elsif leat_core.queues_losing_target(array[queue]) <> '{}' then
        raise exception 'The dead-letter channel of the queue is being deleted.' using errcode = 'lock_not_available';
    end if;
    select c.* into channel from leat.channels c where c.id = queue;
    channel.circuit_skip_expired := true;
    perform leat_core.expire_runs(channel, now_, runs);
end
$$;
