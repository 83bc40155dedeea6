-- The order of a FIFO key includes its dead letters and corrections. This file says which dead letters a circuit is
-- responsible for, and where each message stands. probes.sql acts on that.

-- Returns the kind of a dead letter, given the circuit of its key:
--
--   failed   it died for a reason of its own, in this circuit or among the failures in a row that opened it
--   held     it died only because this circuit was open
--   skipped  the key has gone on without it, so only a user brings it back
--
-- The view leat.fifo_dead_letters has the same rule.
create function leat_core.dead_kind(run leat.queue_runs, circuit leat.circuits) returns text
language sql stable as $$
    select case
        when circuit.state is null or circuit.state = 'closed' and (circuit.failures = 0 or circuit.skipped_until is null) then 'skipped'
        when run.delivery <= circuit.skipped_until or run.cause ? 'skipped' then 'skipped'
        when run.cause ->> 'reason' = 'circuit_open' then 'held'
        when run.died_at <= circuit.expired_until and leat_core.has_expired(run.cause, circuit.expired_until) then 'skipped'
        else 'failed'
    end
$$;

-- Reports whether a circuit holds a dead letter. Retention spares these, since they are only waiting for their turn.
create function leat_core.is_held(run leat.queue_runs) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return exists (
        select from leat.circuits c
        where c.channel_id = run.channel_id and c.routing_key = run.routing_key and leat_core.dead_kind(run, c) = 'held');
end
$$;

-- Reports whether a message that died for this reason comes back only if a user recovers it.
create function leat_core.is_final(reason text) returns boolean
language sql immutable as $$
    select reason in ('non_retryable', 'expired')
$$;

-- Returns a message's place in the order of its key. That is its ID, but a correction has the place of its dead letter.
-- A correction is always alone in its run.
create function leat_core.place_of(id bigint, places jsonb) returns bigint
language sql immutable as $$
    select coalesce((places -> id::text)::bigint, id)
$$;

-- Returns the runs of a circuit's failed and held dead letters. The planner inlines this function.
create function leat_core.runs_behind(circuit leat.circuits)
returns table (tid tid, first_id bigint, place bigint, kind text, ids bigint[], origins bigint[], cause jsonb)
language sql stable as $$
    select r.ctid, r.first_id, leat_core.place_of(r.first_id, circuit.places), leat_core.dead_kind(r, circuit), r.ids, r.origins, r.cause
    from leat.queue_runs r
    where r.channel_id = circuit.channel_id and r.routing_key = circuit.routing_key and r.state = $DEAD and r.fifo
      and leat_core.dead_kind(r, circuit) <> 'skipped'
$$;

-- Returns the first of a circuit's failed and held dead letters, or nulls. first_correction is the first place that a
-- correction has among them.
create function leat_core.first_behind(circuit leat.circuits,
    out tid tid, out id bigint, out kind text, out final boolean, out cause jsonb, out first_correction bigint)
language plpgsql stable as $$ -- runs under its callers' settings
begin
    select r.tid, r.first_id, r.kind, leat_core.is_final(r.cause ->> 'reason'), r.cause, min(r.place) filter (where r.place < r.first_id) over ()
    into tid, id, kind, final, cause, first_correction
    from (
        (select r.* from leat_core.runs_behind(circuit) r order by r.first_id limit 1)
        union all
        select r.*
        from jsonb_object_keys(circuit.places) c (id)
        cross join lateral (select r.* from leat_core.runs_behind(circuit) r where r.first_id = c.id::bigint limit 1) r
    ) r
    order by r.place
    limit 1;
end
$$;

-- Returns the first failed or held dead letter of each key on which one of these admitted messages comes later, or null.
create function leat_core.first_overtaken(queue integer, keys text[], ids int8multirange) returns bigint[]
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return (
        select array_agg(f.id order by f.id)
        from leat.circuits c
        cross join lateral leat_core.first_behind(c) f
        where c.channel_id = queue and c.routing_key = any (keys) and c.state <> 'closed' and exists (
            select from unnest(c.admitted) a (id)
            where ids @> a.id and leat_core.place_of(a.id, c.places) > leat_core.place_of(f.id, c.places)));
end
$$;

-- Reports whether a message in flight comes before this one, so that it may yet become the circuit's first dead letter.
create function leat_core.is_in_flight_before(circuit leat.circuits, id bigint) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
begin
    -- The lane usually saves a scan of all that the queue has in flight.
    return exists (select from leat.lanes l where l.channel_id = circuit.channel_id and l.routing_key = circuit.routing_key and l.in_flight > 0) and exists (
        select from leat.queue_runs r
        where r.channel_id = circuit.channel_id and r.routing_key = circuit.routing_key and r.state = $IN_FLIGHT and r.first_id > 0
          and leat_core.place_of(r.first_id, circuit.places) < leat_core.place_of(id, circuit.places));
end
$$;

-- Reports whether a dead letter can pass its circuit without overtaking anything. Each earlier message has to be skipped
-- or admitted: any other is behind the circuit, or may yet end up there.
create function leat_core.is_next_in_order(circuit leat.circuits, id bigint) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return (leat_core.first_behind(circuit)).id is not distinct from id and not exists (
        select from (
            select r.ids from leat_core.lane_runs(circuit.channel_id, circuit.routing_key, 0) r
            union all
            select r.ids from leat.queue_runs r
            where r.channel_id = circuit.channel_id and r.routing_key = circuit.routing_key and r.state = $IN_FLIGHT and r.first_id > 0
              and leat_core.is_in_flight_before(circuit, is_next_in_order.id)
        ) r
        cross join lateral unnest(r.ids) i (other)
        where i.other <> all (circuit.admitted) and leat_core.place_of(i.other, circuit.places) < leat_core.place_of(id, circuit.places));
end
$$;

-- Returns the waiting runs that one delivery may take of a key with a circuit or with corrections, and when the first is
-- due. admitted is null if the circuit is closed. A delivery is sorted by ID, so it ends where the IDs would descend.
create function leat_core.runs_in_order(queue integer, key text, head bigint, admitted bigint[], places jsonb, now_ timestamptz, most integer,
    out runs leat.lane_run[], out due timestamptz)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    run      record;
    previous bigint;
begin
    runs := '{}';
    for run in
        select r.*
        from (
            (select r.* from leat_core.lane_runs(queue, key, head) r where admitted is null or r.ids <@ admitted limit most)
            union
            select r.*
            from jsonb_object_keys(places) c (id)
            cross join lateral (select r.* from leat_core.lane_runs(queue, key, c.id::bigint) r limit 1) r
            where r.first_id = c.id::bigint and (admitted is null or r.ids <@ admitted)
        ) r
        order by leat_core.place_of(r.first_id, places)
        limit most
    loop
        exit when run.first_id < previous;
        due := case when previous is null then run.due_at else due end;
        runs := runs || row(run.tid, run.size, run.expires_at <= now_, run.due_at > now_)::leat.lane_run;
        previous := run.first_id;
    end loop;
end
$$;

-- Reports whether a key has corrections, so that its lowest ID need not be its next message.
create function leat_core.has_corrections(queue integer, key text) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return exists (select from leat.circuits c where c.channel_id = queue and c.routing_key = key and c.places is not null);
end
$$;

-- Gives a correction the place of the dead letter that it replaces. The key keeps its row in leat.circuits as long as it
-- has corrections, even if the circuit is closed.
create function leat_core.place_correction(queue leat.channels, key text, correction bigint, replaced bigint) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    place jsonb;
begin
    perform leat_core.lock_lane(queue, key);
    place := jsonb_build_object(correction, leat_core.place_of(replaced, (leat_core.circuit_of(queue.id, key)).places));
    insert into leat.circuits as c (channel_id, routing_key, state, changed_at, places)
    values (queue.id, key, 'closed', clock_timestamp(), place)
    on conflict on constraint circuits_pkey do update set places = coalesce(c.places, '{}') || place;
    perform leat_core.free_lanes(clock_timestamp(), array[queue.id], array[key]);
end
$$;

-- Removes the entries of some messages from an object whose keys are IDs. Returns null if none is left.
create function leat_core.without_messages(entries jsonb, ids int8multirange) returns jsonb
language sql immutable strict as $$
    select jsonb_object_agg(e.key, e.value) from jsonb_each(entries) e where not ids @> e.key::bigint
$$;

-- Forgets the places of corrections that have left their queue.
create function leat_core.forget_places(queue integer, keys text[], ids int8multirange) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    update leat.circuits c set places = leat_core.without_messages(c.places, ids)
    where c.channel_id = queue and c.routing_key = any (keys) and c.places is distinct from leat_core.without_messages(c.places, ids)
      and exists (select from leat.circuits o where o.channel_id = queue); -- evaluated only once, and most queues have no circuit rows
end
$$;
