-- Manually sets the circuit of a routing key to the given state, open or closed. The output column changed is false if
-- it was already in that state. Opening a circuit that a failure has opened is a change: it no longer closes by itself.
--
-- Opening dead-letters the waiting messages of the key. Closing returns its dead letters to the queue if recover is
-- true. The column messages counts the messages moved. The column remaining counts the dead letters left after closing,
-- which newer messages will overtake. Closing waits at most 2 seconds for uncommitted publishes.
create function leat_core.set_circuit(queue text, routing_key text, state text, recover boolean, actor text,
    out changed boolean, out messages bigint, out remaining bigint)
language plpgsql
set search_path = ''
set lock_timeout = '2s'
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    channel leat.channels := leat_core.hold_queue((leat_core.live_channel(queue, kind => 'queue')).id);
    circuit leat.circuits;
    now_    timestamptz;
begin
    if routing_key is null then
        raise exception 'routing_key must not be null: the empty text stands for messages without a key' using errcode = 'LE003', column = 'routing_key';
    elsif state = 'closed' then
        -- Take the key's append lock before locking its lane. The lock order forbids waiting for an append
        -- lock while holding a lane.
        perform leat_core.take_append_locks(array[leat_core.append_lock(channel.id, set_circuit.routing_key)], true);
    end if;
    perform leat_core.lock_lane(channel, set_circuit.routing_key);
    now_ := clock_timestamp();
    circuit := leat_core.circuit_of(channel.id, set_circuit.routing_key);
    changed := coalesce(circuit.state, 'closed') <> state or state = 'open' and circuit.message_id is not null;
    messages := 0;
    remaining := 0;
    if state = 'closed' then
        if circuit.state is not null then
            messages := leat_core.end_circuit(circuit, now_, actor, coalesce(recover, false), 'hand');
            perform leat_core.wake(array[channel.id]);
        end if;
        select coalesce(sum(cardinality(r.ids)), 0) into remaining
        from leat.queue_runs r
        where r.channel_id = channel.id and r.routing_key = set_circuit.routing_key and r.state = $DEAD and r.fifo;
    elsif changed then
        messages := leat_core.trip_circuit(channel, now_, actor, set_circuit.routing_key, null, 'by hand', '{}');
    end if;
    perform leat_core.free_lanes(now_, array[channel.id], array[set_circuit.routing_key]);
end
$$;

create function leat.open_circuit(queue text, routing_key text, actor text default null,
    out changed boolean, out messages bigint)
language sql security definer set search_path = '' as $$
    select o.changed, o.messages from leat_core.set_circuit(queue, routing_key, 'open', false, leat_core.sql_actor(actor)) o
$$;
comment on function leat.open_circuit is 'Opens the circuit of a routing key: its waiting messages become dead letters.';

create function leat.close_circuit(queue text, routing_key text, recover boolean default false, actor text default null,
    out changed boolean, out messages bigint, out remaining bigint)
language sql security definer set search_path = '' as $$
    select c.changed, c.messages, c.remaining from leat_core.set_circuit(queue, routing_key, 'closed', recover, leat_core.sql_actor(actor)) c
$$;
comment on function leat.close_circuit is 'Closes the circuit of a routing key, and recovers its dead letters if recover is true.';
