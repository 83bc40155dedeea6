-- After its cool-down, a circuit is half-open and names one dead letter as its probe, a trial delivery. That message
-- stays a dead letter, and the key's lane stays ready, until a claim takes the lane. So users find and handle it like
-- any other dead letter while the queue has no consumer.

-- Takes the next step of a circuit whose cool-down is over (open), or whose probe was acked (closing):
--
-- - A message that is admitted already becomes the probe, so that nothing overtakes it.
-- - Held messages at the front return once the key has worked, or if the first is no use as a probe because it has
--   expired or is not due. If that is all of them, the circuit is left closing, for the sweeper to close.
-- - A first dead letter that only a user may recover blocks the key: the circuit stays open, without a probe_at.
-- - Any other first dead letter becomes the probe.
--
-- Returns false if another transaction has locked the dead letters. The caller has locked the key in leat.lanes, and
-- frees it afterwards.
create function leat_core.try_probe(circuit leat.circuits, now_ timestamptz) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    first record;
    front record;
    runs  tid[]; -- held messages that return although the circuit cannot close yet
    trial bigint[] := circuit.admitted;
begin
    circuit := leat_core.circuit_of(circuit.channel_id, circuit.routing_key);
    if trial = '{}' then
        if circuit.late_arrivals then -- they may be older than the first held message
            perform leat_core.dead_letter_waiting(circuit.channel_id, now_, 'leat', array[circuit.routing_key]);
            perform leat_core.hold_lanes(circuit.channel_id, array[circuit.routing_key]); -- that may have given up the empty lane
        end if;
        first := leat_core.first_behind(circuit);
        trial := array[first.id];
        if first.id is null or first.kind = 'held' and (circuit.state = 'closing' or not leat_core.is_timely(first.tid, circuit.inferred, now_)) then
            front := leat_core.held_in_front(circuit, first.first_correction);
            if front.whole then
                if circuit.state = 'open' then
                    circuit.message_id := null;
                    circuit.probe_at := null;
                    perform leat_core.change_circuit(circuit, 'nothing_to_probe', now_, 'leat');
                end if;
                return true;
            end if;
            runs := front.runs;
            trial := coalesce(front.ids, trial);
        end if;
        if coalesce(cardinality(runs), 1) > cardinality(array(
            select 1 from leat.queue_runs r
            where r.ctid = any (coalesce(runs, array[first.tid]))
              and (r.state = $DEAD and r.channel_id = circuit.channel_id and r.first_id = any (trial)) is true
            for update skip locked))
        then
            return false;
        elsif first.final then
            perform leat_core.trip_circuit(c, now_, 'leat', circuit.routing_key, first.id, first.cause ->> 'reason', '{}')
            from leat.channels c
            where c.id = circuit.channel_id;
            return true;
        end if;
    end if;
    circuit.admitted := trial;
    circuit.message_id := (select t.id from unnest(trial) t (id) order by leat_core.place_of(t.id, circuit.places) desc limit 1);
    circuit.probe_at := null;
    circuit.probe_repeats := false;
    perform leat_core.change_circuit(circuit, 'probe_chosen', now_, 'leat');
    if runs is not null then
        perform leat_core.recover_fifo(circuit.channel_id, now_, 'leat', runs, 'circuit', data => '{"admitted": true}');
    end if;
    return true;
end
$$;

-- Finds the held messages that can return now: those before the first failed dead letter or correction, as far as they
-- fit into the queue's limit and one transaction. whole says that these are all of the circuit's. runs and ids have about
-- the first 500, and are null if there is none.
create function leat_core.held_in_front(circuit leat.circuits, first_correction bigint, out whole boolean, out runs tid[], out ids bigint[])
language plpgsql as $$ -- runs under its callers' settings
declare
    room  record;
    run   record;
    timed integer := leat_core.timed_page();
begin
    select nullif(c.limit_messages, 0) - coalesce(s.messages, 0) as messages, nullif(c.limit_bytes, 0) - coalesce(s.bytes, 0) as bytes into room
    from leat.channels c, (select sum(s.messages) as messages, sum(s.bytes) as bytes from leat.queue_sizes s where s.channel_id = circuit.channel_id) s
    where c.id = circuit.channel_id;
    whole := true;
    for run in select r.* from leat_core.runs_behind(circuit) r order by r.first_id loop
        room.messages := room.messages - cardinality(run.ids);
        if room.bytes is not null then
            room.bytes := room.bytes - (select coalesce(sum(octet_length(c.payload)), 0) from leat_core.contents_at(coalesce(run.origins, run.ids)) c);
        end if;
        timed := timed - (circuit.inferred or run.cause ?| '{dueAt,expiresAt}')::integer;
        whole := (run.kind = 'failed' or run.first_id > first_correction or least(room.messages, room.bytes, timed) < 0) is not true;
        exit when not whole;
        if coalesce(cardinality(ids), 0) < 500 then
            runs := runs || run.tid;
            ids := ids || run.ids;
        end if;
    end loop;
end
$$;

-- Recovers the probe of a half-open circuit, unless an admitted message is waiting, and returns whether it did. If the
-- probe is no longer the first dead letter, for example after a purge, the sweeper chooses again. The calling poll has
-- locked the key in leat.lanes, and nothing of the key is in flight.
create function leat_core.recover_probe(queue integer, key text, head bigint, now_ timestamptz) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    circuit leat.circuits := leat_core.circuit_of(queue, key);
    wanted  int8multirange := int8multirange(int8range(circuit.message_id, circuit.message_id, '[]'));
    first   record;
    skip    boolean;
begin
    if exists (select from leat_core.lane_runs(queue, key, head) r where r.ids <@ circuit.admitted) then
        return false;
    end if;
    first := leat_core.first_behind(circuit);
    -- A failed dead letter whose TTL has ended can be neither delivered nor dropped, so it is skipped. But where an expiry
    -- blocks the key, it returns, and dies again as an expired one.
    skip := first.id = circuit.message_id and first.kind = 'failed' and leat_core.has_expired(first.cause, now_)
        and (select c.circuit_skip_expired or not c.dead_letter_expired from leat.channels c where c.id = queue);
    if skip then
        update leat.circuits c set expired_until = now_ where c.channel_id = queue and c.routing_key = key;
    end if;
    if skip or first.id is distinct from circuit.message_id or first.final then
        perform leat_core.leave_circuits(now_, array[queue], array[key], wanted, false, 'leat');
        return false;
    end if;
    perform from leat.queue_runs r where r.ctid = first.tid and r.state = $DEAD and first.id = any (r.ids) for update skip locked;
    if not found then
        return false;
    end if;
    update leat.circuits c set probe_repeats = first.kind = 'failed' where c.channel_id = queue and c.routing_key = key;
    perform leat_core.recover_fifo(queue, now_, 'leat', leat_core.split_runs(array[first.tid], wanted), 'circuit', data => '{"admitted": true}');
    return true;
end
$$;

-- Reports whether a run is a probe that has had its attempts, and has been forwarded, when it first failed.
create function leat_core.is_repeated_probe(run leat.queue_runs) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return exists (
        select from leat.circuits c
        where c.channel_id = run.channel_id and c.routing_key = run.routing_key and c.state = 'half_open' and c.probe_repeats and c.message_id = any (run.ids));
end
$$;

-- Cancels the cool-down of a circuit that has just tripped, if its culprit comes first and only a user may recover it.
-- Returns the circuit. The caller has locked the key in leat.lanes.
create function leat_core.suspend_probes(circuit leat.circuits) returns leat.circuits
language plpgsql as $$ -- runs under its callers' settings
begin
    if leat_core.is_final(circuit.reason) and (leat_core.first_behind(circuit)).id = circuit.message_id
        and not leat_core.is_in_flight_before(circuit, circuit.message_id)
    then
        update leat.circuits c set probe_at = null where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
        circuit.probe_at := null;
    end if;
    return circuit;
end
$$;

-- Starts the cool-down of open circuits that could not schedule a probe because of one of these
-- messages, now that they are no longer dead letters. Purges and redrives do not lock the key in leat.lanes, so it is
-- the circuit's row lock that keeps the resulting event in order with the key's other events.
create function leat_core.resume_probes(queue integer, keys text[], ids int8multirange, now_ timestamptz, actor text) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    due     timestamptz := (select now_ + nullif(c.circuit_cool_down, '0') from leat.channels c where c.id = queue);
    key     text;
    circuit leat.circuits;
begin
    for key in select b.routing_key from leat_core.blocking_circuits(queue, keys) b where due is not null and ids @> b.message_id order by 1 loop
        update leat.circuits c
        set probe_at = due, changed_at = now_
        where c.channel_id = queue and c.routing_key = key and c.state = 'open' and c.probe_at is null and ids @> c.message_id
        returning c.* into circuit;
        if found then
            perform leat_core.change_circuit(circuit, 'culprit_gone', now_, actor);
        end if;
    end loop;
end
$$;
