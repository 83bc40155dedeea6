-- A circuit that was opened before 1.8.0, or recreated from events of before 1.9.0, does not know its skipped dead
-- letters and its corrections. They are inferred when the circuit is first used, so that an upgrade does not wait for it.

-- Returns the circuit of a key, or nulls. The caller has locked the key in leat.lanes.
create function leat_core.circuit_of(queue integer, key text) returns leat.circuits
language plpgsql as $$ -- runs under its callers' settings
declare
    circuit leat.circuits;
begin
    select c.* into circuit from leat.circuits c where c.channel_id = queue and c.routing_key = key;
    if circuit.state <> 'closed' and circuit.skipped_until is null then
        update leat.circuits c
        set skipped_until = leat_core.infer_skipped(circuit), inferred = true,
            places = leat_core.infer_places(queue, key, array(
                select unnest(r.ids) from leat_core.runs_behind(circuit) r where r.origins is null
                union
                select unnest(circuit.admitted)
                union
                select jsonb_object_keys(circuit.places)::bigint))
        where c.channel_id = queue and c.routing_key = key
        returning c.* into circuit;
    end if;
    return circuit;
end
$$;

-- Returns the circuit of a key, or nulls, for a query that tells the kinds of its dead letters. It stores nothing.
create function leat_core.peek_circuit(queue integer, key text) returns leat.circuits
language plpgsql stable as $$ -- runs under its callers' settings
declare
    circuit leat.circuits;
begin
    select c.* into circuit from leat.circuits c where c.channel_id = queue and c.routing_key = key;
    if circuit.state <> 'closed' and circuit.skipped_until is null then
        circuit.skipped_until := leat_core.infer_skipped(circuit);
    end if;
    return circuit;
end
$$;

-- Dead letters from before the opening are skipped, except for as many of the last failures as the threshold needed.
create function leat_core.infer_skipped(circuit leat.circuits) returns bigint
language sql stable as $$
    with dead as (
        select r.delivery, cardinality(r.ids) as size, r.died_at < circuit.opened_at as earlier, r.cause ->> 'reason' <> 'circuit_open' as failed
        from leat.queue_runs r
        where r.channel_id = circuit.channel_id and r.routing_key = circuit.routing_key and r.state = $DEAD and r.fifo
    )
    select coalesce(max(d.delivery), 0)
    from (select d.*, sum(d.size) over (order by d.delivery desc) as failures from dead d where d.earlier) d
    where d.delivery < all (select l.delivery from dead l where not l.earlier order by 1 limit 1)
      and (not d.failed or d.failures + (select greatest(sum(l.size), 1) from dead l where l.failed and not l.earlier)
        > (select c.circuit_threshold from leat.channels c where c.id = circuit.channel_id))
$$;

-- Follows each correction among some messages back to the first message that it replaces in the same queue and key.
create function leat_core.infer_places(queue integer, key text, ids bigint[]) returns jsonb
language sql stable as $$
    with recursive chain as (
        select m.id, m.id as place
        from unnest(ids) m (id)
        union all
        select c.id, e.corrects
        from chain c
        cross join lateral (select (e.data -> 'corrects')::bigint from leat_core.event(c.place) e where e.data ? 'corrects' limit 1) e (corrects)
        cross join lateral leat_core.arrival_event(e.corrects) a
        where a.channel_id = queue
          and coalesce(a.routing_key, a.data -> 'keys' ->> array_position(a.message_ids, e.corrects) - 1) = key
    )
    select jsonb_object_agg(c.id, c.place) from (select c.id, min(c.place) as place from chain c where c.place < c.id group by c.id) c
$$;

-- Before 1.8.0, the event of a dead letter had no due time. This returns the one with which the messages of a run
-- arrived. It infers no expiry, because dead letters had no TTL then.
create function leat_core.infer_times(run leat.queue_runs) returns jsonb
language sql stable as $$
    select leat_core.kept_times(run.died_at, min(e.due_at), null)
    from (select run.first_id union select run.ids[cardinality(run.ids)]) m (id)
    cross join lateral leat_core.arrival_event(m.id) e
$$;

-- Returns the event that published a message, or copied it into its queue.
create function leat_core.arrival_event(id bigint, out event leat.events)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    copied bigint;
begin
    select e.* into event from leat_core.event(id) e where e.kind = 'message.published';
    if not found then
        copied := leat_core.copied_at(id);
        select e.* into event from leat_core.event(copied) e;
    end if;
end
$$;
