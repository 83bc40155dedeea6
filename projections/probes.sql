-- After its cool-down, a circuit is half-open and names one dead letter as its probe, a trial delivery. That message
-- stays a dead letter, and the key's lane stays ready, until a claim takes the lane. So users find and handle it like
-- any other dead letter while the queue has no consumer. The probe gets one attempt (leat_core.fail_runs).
--
-- A non-retryable dead letter is never a probe, and later messages must not overtake it. So its circuit has no probe_at
-- as long as it is dead.

-- Chooses a key's oldest dead letter as the probe of its circuit, skipping non-retryable ones that
-- later messages have already been allowed to pass. If there is none, the circuit may close. Returns false if another
-- transaction has locked the message. The caller has locked the key in leat.lanes, and frees it afterwards.
create function leat_core.try_probe(circuit leat.circuits, now_ timestamptz) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    first record;
begin
    select r.ctid as tid, r.first_id as id, r.cause ->> 'reason' = 'non_retryable' as final into first
    from leat.queue_runs r
    where r.channel_id = circuit.channel_id and r.routing_key = circuit.routing_key and r.state = $DEAD and r.fifo
      and (r.cause ->> 'reason' <> 'non_retryable' or r.ids[cardinality(r.ids)] >= circuit.message_id)
    order by r.first_id
    limit 1;
    if not found then
        update leat.circuits c
        set state = 'closing', message_id = null, probe_at = null, changed_at = now_
        where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
        return true;
    end if;
    perform from leat.queue_runs r
    where r.ctid = first.tid and r.state = $DEAD and r.channel_id = circuit.channel_id and r.first_id = first.id
    for update skip locked;
    if not found then
        return false;
    end if;
    perform leat_core.fence();
    if first.final then
        update leat.circuits c
        set message_id = first.id, reason = 'non_retryable', probe_at = null, changed_at = now_
        where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
        insert into leat.events (at, kind, channel_id, routing_key, actor, message_ids, data)
        values (now_, 'circuit.opened', circuit.channel_id, circuit.routing_key, 'leat', array[first.id],
            jsonb_build_object('reason', 'non_retryable', 'messages', 0, 'openedAt', circuit.opened_at));
        return true;
    end if;
    update leat.circuits c
    set state = 'half_open', message_id = first.id, probe_at = null, changed_at = now_, admitted = c.admitted || first.id
    where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
    insert into leat.events (at, kind, channel_id, routing_key, actor, message_ids, data)
    values (now_, 'circuit.half_opened', circuit.channel_id, circuit.routing_key, 'leat', array[first.id], jsonb_build_object('messages', 1, 'openedAt', circuit.opened_at));
    return true;
end
$$;

-- Recovers the dead letter that a half-open circuit has chosen as its probe, and returns whether it
-- did. The calling poll has locked the key in leat.lanes, and sets idle if no message that the circuit lets through is
-- waiting. A probe that is neither waiting nor dead was purged or redriven, so the sweeper tries the next dead letter.
create function leat_core.recover_probe(queue integer, key text, probe bigint, idle boolean, now_ timestamptz) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    wanted int8multirange := int8multirange(int8range(probe, probe, '[]'));
    dead   tid;
begin
    select r.ctid into dead
    from leat.queue_runs r
    where r.channel_id = queue and r.routing_key = key and r.state = $DEAD and r.fifo and r.first_id <= probe and probe = any (r.ids)
    limit 1;
    if not found then
        if idle then
            perform leat_core.leave_circuits(now_, array[queue], array[key], wanted, false, 'leat');
        end if;
        return false;
    end if;
    perform from leat.queue_runs r where r.ctid = dead and r.state = $DEAD and probe = any (r.ids) for update skip locked;
    if not found then
        return false;
    end if;
    perform leat_core.move_runs(now_, 'message.recovered', queue, 'leat', leat_core.split_runs(array[dead], wanted), data => '{"admitted": true}');
    return true;
end
$$;

-- Starts the cool-down of open circuits that could not schedule a probe because of one of these
-- messages, now that they are no longer dead letters. Purges and redrives do not lock the key in leat.lanes, so it is
-- the circuit's row lock that keeps the resulting event in order with the key's other events.
create function leat_core.resume_probes(queue integer, keys text[], ids int8multirange, now_ timestamptz, actor text) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    due timestamptz := (select now_ + nullif(c.circuit_cool_down, '0') from leat.channels c where c.id = queue);
begin
    with resumed as (
        update leat.circuits c
        set probe_at = due, changed_at = now_
        where c.channel_id = queue and c.routing_key = any (keys) and c.state = 'open' and c.probe_at is null and ids @> c.message_id
          and due is not null
        returning c.routing_key, c.message_id, c.reason, c.opened_at
    )
    insert into leat.events (at, kind, channel_id, routing_key, actor, due_at, message_ids, data)
    select now_, 'circuit.opened', queue, r.routing_key, actor, due, array[r.message_id],
        jsonb_build_object('reason', r.reason, 'messages', 0, 'openedAt', r.opened_at)
    from resumed r;
end
$$;
