-- The state machine of a circuit. projections/queue-engine.md has it as a table. The other files decide which trigger
-- applies, and leat_core.change_circuit carries it out.

-- Returns the state to which a trigger takes a circuit, or null if the trigger cannot occur in this state.
create function leat_core.next_circuit_state(state text, trigger text) returns text
language sql immutable as $$
    select case
        when trigger = 'trip' then 'open'
        when trigger = 'culprit_gone' and state = 'open' then 'open'
        when trigger = 'time_skipped' and state = 'open' then 'open'
        when trigger = 'probe_chosen' and state in ('open', 'closing') then 'half_open'
        when trigger = 'nothing_to_probe' and state = 'open' then 'closing'
        when trigger = 'probe_acked' and state = 'half_open' then 'closing'
        when trigger = 'probe_gone' and state = 'half_open' then 'open'
        when trigger = 'close' and state <> 'closed' then 'closed'
    end
$$;

-- Changes the state of a circuit, and appends the event that records it. The caller passes the circuit in its current
-- state, with the message, reason, probe time and admitted messages that it is to have next. details is added to the
-- event's data.
--
-- The events of a trip and of a close count the messages that these have moved, so the messages move here, between the
-- change and its event. A trip holds the key's waiting messages. A close recovers the dead letters in runs, with the
-- times that leat_core.recover_fifo explains. Returns how many messages have moved.
create function leat_core.change_circuit(circuit leat.circuits, trigger text, now_ timestamptz, actor text,
    details jsonb default '{}', runs tid[] default null, times text default null) returns bigint
language plpgsql as $$ -- runs under its callers' settings
declare
    next_state text := leat_core.next_circuit_state(circuit.state, trigger);
    moved      bigint := 0;
    done       text;
begin
    if next_state is null then
        raise exception 'A circuit that is % cannot have the trigger %.', coalesce(circuit.state, 'closed'), trigger;
    end if;

    if trigger = 'trip' then
        insert into leat.circuits as c (channel_id, routing_key, state, message_id, reason, opened_at, changed_at, probe_at,
            admitted, late_arrivals, probe_failed, skipped_until)
        values (circuit.channel_id, circuit.routing_key, next_state, circuit.message_id, circuit.reason, now_, now_, circuit.probe_at,
            circuit.admitted, circuit.late_arrivals, circuit.probe_failed, leat_core.return_position() - 1)
        on conflict on constraint circuits_pkey do update
            set state = excluded.state, failures = 0, message_id = excluded.message_id, reason = excluded.reason,
                opened_at = coalesce(c.opened_at, excluded.opened_at), changed_at = excluded.changed_at,
                probe_at = excluded.probe_at, admitted = excluded.admitted, late_arrivals = excluded.late_arrivals,
                probe_failed = c.probe_failed or excluded.probe_failed,
                admissions = (select jsonb_object_agg(a, c.admissions -> a::text) from unnest(excluded.admitted) a),
                skipped_until = case when c.state = 'closed' and c.failures = 0 then excluded.skipped_until else c.skipped_until end;
        moved := leat_core.dead_letter_waiting(circuit.channel_id, now_, actor, array[circuit.routing_key]);
        circuit := leat_core.suspend_probes(leat_core.circuit_of(circuit.channel_id, circuit.routing_key));
        circuit.opened_at := nullif(circuit.opened_at, now_); -- the event of the first opening has this as its own time
    elsif trigger = 'close' then
        if runs is not null then -- only a closed circuit lets its dead letters return
            update leat.circuits c set state = next_state where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
            moved := (leat_core.recover_fifo(circuit.channel_id, now_, actor, runs, times)).size;
        end if;
        perform leat_core.reset_circuit(circuit, now_);
    elsif next_state <> circuit.state then
        update leat.circuits c
        set state = next_state, changed_at = now_, message_id = circuit.message_id, probe_at = circuit.probe_at,
            probe_repeats = circuit.probe_repeats, probe_failed = circuit.probe_failed, admitted = circuit.admitted, admissions = circuit.admissions
        where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
    end if;

    if next_state = 'closing' then -- the event comes with the next trigger
        return moved;
    end if;
    done := leat_core.fence();
    insert into leat.events (at, kind, channel_id, routing_key, actor, due_at, message_ids, data)
    values (
        now_,
        case next_state when 'open' then 'circuit.opened' when 'half_open' then 'circuit.half_opened' else 'circuit.closed' end::leat.event_kind,
        circuit.channel_id,
        circuit.routing_key,
        actor,
        case when next_state = 'open' then circuit.probe_at end,
        case when circuit.message_id is not null then array[circuit.message_id] end,
        jsonb_strip_nulls(leat_core.circuit_event_data(circuit, next_state, moved) || details));
    return moved;
end
$$;

-- Returns the data of the event with which a circuit enters its next state.
create function leat_core.circuit_event_data(circuit leat.circuits, next_state text, moved bigint) returns jsonb
language plpgsql stable as $$
begin
    case next_state
    when 'open' then
        return jsonb_build_object('reason', circuit.reason, 'messages', moved, 'openedAt', circuit.opened_at,
            'by', case when circuit.message_id is null then 'hand' end) || leat_core.circuit_notes(circuit);
    when 'half_open' then
        -- A fold takes the reason from the previous event, which lacks it if that was a probe too.
        return jsonb_build_object('messages', cardinality(circuit.admitted), 'openedAt', circuit.opened_at,
            'reason', case when circuit.state = 'closing' then circuit.reason end);
    when 'closed' then
        return jsonb_build_object('messages', moved);
    end case;
end
$$;
