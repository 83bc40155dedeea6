-- The circuit of a FIFO key opens when a message of the key dies. Until the circuit is closed, waiting and new messages
-- of the key go to the dead letters. The circuit admits only two kinds of messages: dead letters that a user recovers
-- by id, and the probe. The probe is a dead letter that the broker delivers again, to try whether the key works: see
-- probes.sql. key_order.sql says which dead letters belong to a circuit, and in which order. circuit_states.sql has the
-- state machine.
--
-- A transaction that changes the state of a circuit holds the row lock of the key's lane. Only a rebuild locks the
-- whole table instead, and leat_core.resume_probes and leat_core.forget_places only the circuit. Publishers read the
-- circuit under the key's append lock.

-- Counts dead letters of FIFO keys, and opens the circuits that reach their threshold. The messages died for a reason
-- of their own, not because a circuit was open. The caller has locked the keys in leat.lanes.
create function leat_core.fail_circuits(channel leat.channels, now_ timestamptz, actor text, reason text, runs tid[]) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    failed       record;
    circuit      leat.circuits;
    old_failures integer;
    staying      bigint[];
begin
    for failed in
        select r.routing_key as key, array_agg(i.id order by i.id) as ids, min(r.delivery) as died
        from leat.queue_runs r
        cross join lateral unnest(r.ids) i (id)
        where r.ctid = any (runs)
        group by r.routing_key
        order by r.routing_key
    loop
        circuit := leat_core.circuit_of(channel.id, failed.key);
        if coalesce(circuit.state, 'closed') = 'closed' then
            continue when not channel.circuit;
            old_failures := coalesce(circuit.failures, 0);
            insert into leat.circuits as c (channel_id, routing_key, state, failures, changed_at, skipped_until)
            values (channel.id, failed.key, 'closed', cardinality(failed.ids), now_, failed.died - 1)
            on conflict on constraint circuits_pkey do update
                set failures = c.failures + excluded.failures, changed_at = excluded.changed_at,
                    skipped_until = case when c.failures = 0 then excluded.skipped_until else c.skipped_until end;
            if old_failures + cardinality(failed.ids) >= channel.circuit_threshold then
                -- Open the circuit, blaming the message that reached the threshold. If the threshold was lowered so
                -- that earlier failures already reach it, blame the first new message.
                perform leat_core.trip_circuit(channel, now_, actor, failed.key,
                    failed.ids[greatest(channel.circuit_threshold - old_failures, 1)], reason, '{}');
            end if;
        elsif circuit.state = 'closing' or circuit.admitted && failed.ids then
            staying := leat_core.still_admitted(circuit, failed.ids);
            if circuit.state = 'open' and circuit.message_id is null then -- opened by hand, which a failure does not change
                update leat.circuits c set admitted = staying where c.channel_id = channel.id and c.routing_key = failed.key;
                perform leat_core.dead_letter_waiting(channel.id, now_, actor, array[failed.key]);
            else
                perform leat_core.trip_circuit(channel, now_, actor, failed.key, failed.ids[1], reason, staying,
                    probe_failed => circuit.state = 'half_open' and circuit.message_id = any (failed.ids));
            end if;
        end if;
    end loop;
end
$$;

-- Lets the locked dead letters that a user recovers by ID pass their circuits. Returns the runs whose circuit is not
-- closed. The caller has locked the keys in leat.lanes.
create function leat_core.admit_by_hand(queue integer, runs tid[]) returns tid[]
language plpgsql as $$ -- runs under its callers' settings
declare
    at     bigint := leat_core.return_position();
    chosen record;
    behind tid[] := '{}';
begin
    for chosen in
        select r.routing_key as key, array_agg(distinct r.ctid) as runs, array_agg(i.id) as ids, jsonb_object_agg(i.id, at) as admissions
        from leat.queue_runs r
        cross join lateral unnest(r.ids) i (id)
        where r.ctid = any (admit_by_hand.runs)
        group by r.routing_key
        order by r.routing_key
    loop
        continue when coalesce((leat_core.circuit_of(queue, chosen.key)).state, 'closed') = 'closed';
        update leat.circuits c
        set admitted = array(select unnest(c.admitted) union select unnest(chosen.ids) order by 1),
            admissions = coalesce(c.admissions, '{}') || chosen.admissions
        where c.channel_id = queue and c.routing_key = chosen.key;
        behind := behind || chosen.runs;
    end loop;
    return behind;
end
$$;

-- Returns the messages that stay admitted when others have failed. A user who recovers a message by ID lets it pass
-- those that are dead at that time, but not one that is already on its way.
create function leat_core.still_admitted(circuit leat.circuits, failed bigint[]) returns bigint[]
language plpgsql immutable as $$
begin
    return array(
        select a.id
        from unnest(circuit.admitted) a (id)
        where a.id <> all (failed) and circuit.admissions ? a.id::text and not exists (
            select from unnest(failed || circuit.admitted) f (id)
            where (f.id = any (failed) or not circuit.admissions ? f.id::text) -- a probe is held again too
              and leat_core.place_of(f.id, circuit.places) < leat_core.place_of(a.id, circuit.places)
              and coalesce(circuit.admissions -> f.id::text, '0') < circuit.admissions -> a.id::text)
        order by 1);
end
$$;

-- Opens a circuit, and dead-letters the key's waiting messages except those listed in the admitted array. Returns how
-- many it dead-lettered. If an open transaction is publishing to the key, the sweeper finds those messages later. The
-- culprit is the message whose failure opens the circuit; null means that a user opened it, and then only a user can
-- close it. The caller has locked the key in leat.lanes.
create function leat_core.trip_circuit(
    channel      leat.channels,
    now_         timestamptz,
    actor        text,
    key          text,
    culprit      bigint,
    why          text,
    admitted     bigint[],
    probe_failed boolean default false
) returns bigint
language plpgsql as $$ -- runs under its callers' settings
declare
    circuit leat.circuits;
begin
    circuit.channel_id := channel.id;
    circuit.routing_key := key;
    circuit.message_id := culprit;
    circuit.reason := why;
    circuit.admitted := admitted;
    circuit.probe_failed := probe_failed;
    circuit.probe_at := case when culprit is not null then now_ + nullif(channel.circuit_cool_down, '0') end;
    -- This transaction is sure to see all messages of the key only with read committed and the append lock, which is only
    -- tried, because a settlement must not wait for an open publish. Otherwise the sweeper looks for missed messages later.
    circuit.late_arrivals := not (leat_core.try_append_lock(leat_core.append_lock(channel.id, key))
        and current_setting('transaction_isolation') = 'read committed');
    return leat_core.change_circuit(circuit, 'trip', now_, actor);
end
$$;

-- Returns the circuits of these keys that are not closed. It looks up each key, because a plan for "= any" that was made for an
-- empty table reads all circuits of the queue. The planner inlines this function.
create function leat_core.blocking_circuits(queue integer, keys text[]) returns setof leat.circuits
language sql stable as $$
    select c.*
    from (select distinct unnest(keys)) k (key)
    cross join lateral (select * from leat.circuits c where c.channel_id = queue and c.routing_key = k.key and c.state <> 'closed' limit 1) c
$$;

-- Moves the waiting messages of keys to the dead letters where the circuit is not closed. Messages that the circuit
-- admits stay. Returns how many messages died. The caller has locked the keys in leat.lanes.
create function leat_core.dead_letter_waiting(channel integer, now_ timestamptz, actor text, keys text[]) returns bigint
language plpgsql as $$ -- runs under its callers' settings
declare
    runs     tid[];
    later    text[]; -- keys whose other messages are left to the sweeper
    admitted int8multirange;
begin
    select array_agg(w.tid) filter (where w.timed <= leat_core.timed_page()), array_agg(distinct w.key) filter (where w.timed > leat_core.timed_page())
    into runs, later
    from (
        select r.tid, c.routing_key as key, count(*) filter (where r.timed) over (order by r.first_id) as timed
        from leat_core.blocking_circuits(channel, keys) c
        cross join lateral (
            select r.ctid as tid, r.first_id, r.state = $DELAYED or r.expires_at is not null as timed from leat.queue_runs r
            where r.channel_id = channel and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key = c.routing_key
              and r.rank = 9 and not r.ids <@ c.admitted
            offset 0
        ) r
    ) w;
    if runs is null then
        return 0;
    elsif later is not null then
        update leat.circuits c set late_arrivals = true where c.channel_id = channel and c.routing_key = any (later);
    end if;
    admitted := (select range_agg(int8range(a, a, '[]')) from leat_core.blocking_circuits(channel, keys) c cross join lateral unnest(c.admitted) a);
    return (leat_core.dead_letter_fifo(channel, now_, actor, '{"reason": "circuit_open"}', leat_core.split_runs(runs, '{(,)}'::int8multirange - admitted))).size;
end
$$;

-- Updates the circuits after messages of FIFO keys have left their queue. An ack sets the failures of the key back to
-- 0, and an ack of the probe lets the circuit go on. If the probe leaves in another way, the sweeper
-- tries the next dead letter. The caller has locked the keys in leat.lanes. channels has one element for each key, or
-- one element for all keys.
create function leat_core.leave_circuits(now_ timestamptz, channels integer[], keys text[], ids int8multirange, acked boolean, actor text) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    circuit leat.circuits;
begin
    for circuit in
        select c.*
        from (select distinct coalesce(u.channel, channels[1]) as channel, u.key from unnest(channels, keys) u (channel, key)) u
        cross join lateral (
            select c.* from leat.circuits c
            where c.channel_id = u.channel and c.routing_key = u.key and (c.admitted <> '{}' or (acked and (c.state = 'closed' or c.places is not null)))
            limit 1
        ) c
        order by c.channel_id, c.routing_key
    loop
        if acked and circuit.places is not null then
            perform leat_core.forget_places(circuit.channel_id, array[circuit.routing_key], ids);
        end if;
        if circuit.state = 'closed' then
            perform leat_core.reset_circuit(circuit, now_);
            continue;
        end if;
        circuit.admitted := array(select a from unnest(circuit.admitted) a where not ids @> a order by a);
        circuit.admissions := leat_core.without_messages(circuit.admissions, ids);
        if circuit.state <> 'half_open' or not ids @> circuit.message_id then
            update leat.circuits c set admitted = circuit.admitted, admissions = circuit.admissions
            where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
        elsif acked then
            circuit.probe_failed := false;
            perform leat_core.change_circuit(circuit, 'probe_acked', now_, actor);
            perform leat_core.try_probe(circuit, now_);
        else
            circuit.probe_at := now_;
            perform leat_core.change_circuit(circuit, 'probe_gone', now_, actor, '{"reason": "probe_gone"}');
        end if;
    end loop;
end
$$;

-- Removes a circuit and its count of failures, which makes all dead letters of the key skipped ones. Only the places of
-- corrections stay. They get a new row, because leat_core.apply_circuits notices a deletion, but no update.
create function leat_core.reset_circuit(circuit leat.circuits, now_ timestamptz) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    delete from leat.circuits c where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key returning c.* into circuit;
    if circuit.places is not null then
        insert into leat.circuits (channel_id, routing_key, state, changed_at, places)
        values (circuit.channel_id, circuit.routing_key, 'closed', now_, circuit.places);
    end if;
end
$$;

-- Does the deferred work on circuits: starts a probe where the cool-down is over, closes circuits that are ready to
-- close, and dead-letters messages that were published while their circuit was opening. n counts the changed circuits.
create function leat_core.sweep_circuits(now_ timestamptz, page integer, scope int4multirange, out n integer, out changed integer[])
language plpgsql as $$ -- runs under its callers' settings
declare
    todo    record;
    circuit leat.circuits;
    size    bigint;
    moved   bigint := 0;
begin
    n := 0;
    changed := '{}';
    for todo in
        select c.channel_id, c.routing_key from leat.circuits c
        where c.state = 'open' and c.probe_at is not null and c.probe_at <= now_ and leat_core.in_scope(c.channel_id, scope)
        union
        select c.channel_id, c.routing_key from leat.circuits c
        where (c.state = 'closing' or c.late_arrivals) and leat_core.in_scope(c.channel_id, scope)
        order by 1, 2
    loop
        exit when n >= page or moved > leat_core.timed_page(); -- keeps the transaction short
        if not exists (select from leat.channels c where c.id = todo.channel_id and c.deleted_at is null) then
            delete from leat.circuits c where c.channel_id = todo.channel_id and c.routing_key = todo.routing_key;
            continue;
        end if;
        continue when leat_core.hold_lanes(todo.channel_id, array[todo.routing_key]) = '{}';
        select c.* into circuit from leat.circuits c
        where c.channel_id = todo.channel_id and c.routing_key = todo.routing_key
        for update skip locked;
        -- A closing circuit decides again, because its dead letters may have changed since.
        if circuit.state = 'closing' or circuit.state = 'open' and circuit.probe_at <= now_ then
            circuit := case when leat_core.try_probe(circuit, now_) then leat_core.circuit_of(todo.channel_id, todo.routing_key) end;
            if circuit.state <> 'closing' then
                n := n + 1;
                moved := moved + coalesce(cardinality(circuit.admitted), 0);
                changed := changed || circuit.channel_id;
            end if;
        end if;
        if (circuit.state = 'closing' or circuit.late_arrivals)
            and leat_core.try_append_lock(leat_core.append_lock(circuit.channel_id, circuit.routing_key))
        then
            if circuit.state = 'closing' then
                size := (leat_core.end_circuit(circuit, now_, 'leat', '{held}', case when circuit.message_id is null then 'empty' else 'probe' end)).messages;
            else
                update leat.circuits c set late_arrivals = false
                where c.channel_id = circuit.channel_id and c.routing_key = circuit.routing_key;
                size := leat_core.dead_letter_waiting(circuit.channel_id, now_, 'leat', array[circuit.routing_key]);
            end if;
            if size is not null then
                n := n + 1;
                moved := moved + size;
                changed := changed || circuit.channel_id;
            end if;
        end if;
        -- Locking the FIFO key may have created an empty row in leat.lanes. Release it, unless the circuit needs it for
        -- a trial delivery.
        perform leat_core.free_lanes(now_, array[todo.channel_id], array[todo.routing_key]);
    end loop;
end
$$;

-- Computes from the log which circuits are open or half-open. A key's last event determines its state; if retention
-- dropped that event, the log.dropped event has the state. probe_at comes from the circuit.opened event. The optional
-- arguments are the position to stop at (upto), the channels to include, even if deleted since, and a view snapshot to
-- start from (since).
--
-- Each event but the first says when the circuit was opened. Those of releases up to 1.4.0 do not, and then opened_at is
-- null: see leat_core.first_openings.
create function leat_core.fold_circuits(upto bigint default null, channels integer[] default null, since leat.snapshots default null, key text default null) returns table (
    channel_id  integer,
    routing_key text,
    state       text,
    message_id  bigint,
    reason      text,
    opened_at   timestamptz,
    changed_at  timestamptz,
    probe_at    timestamptz
)
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select l.channel_id, l.routing_key, l.state, l.message_id, coalesce(l.reason, l.last_reason),
        coalesce(l.opened_at, case when l.changes = 1 and l.state = 'open' and l.position > 0 then l.changed_at end), l.changed_at, l.probe_at
    from (
        select k.*, max(k.reason) over w as last_reason, count(*) over w as changes
        from leat_core.circuit_changes(upto, channels, since, key) k
        window w as (partition by k.channel_id, k.routing_key)
    ) l
    join leat.channels c on c.id = l.channel_id and (c.deleted_at is null or c.id = any (fold_circuits.channels))
    where l.back = 1
$$;

-- Returns the last two state changes of each circuit that is open or half-open at a position. The column back is 1 for
-- the latest change. If a snapshot is given (since), it starts from the circuits recorded there.
create function leat_core.circuit_changes(upto bigint, channels integer[], since leat.snapshots, key text default null) returns table (
    "position" bigint, channel_id integer, routing_key text, message_id bigint, changed_at timestamptz, state text, reason text,
    opened_at timestamptz, probe_at timestamptz, back bigint)
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select l.position, l.channel_id, l.routing_key, l.message_id, l.changed_at, l.state, l.reason, l.opened_at, l.probe_at, l.back
    from (
        select k.*, row_number() over w as back, first_value(k.state) over w as last_state
        from (
            select e.position, e.channel_id, e.routing_key, e.message_ids[1] as message_id, e.at as changed_at,
                case e.kind when 'circuit.opened' then 'open' when 'circuit.half_opened' then 'half_open' else 'closed' end as state,
                e.data ->> 'reason' as reason,
                (e.data ->> 'openedAt')::timestamptz as opened_at,
                case when e.kind = 'circuit.opened' then e.due_at end as probe_at
            from (
                select * from leat_core.rare_log('{circuit.opened,circuit.half_opened,circuit.closed}', coalesce(since.position, 0), upto, channels)
                union all
                select *
                from leat_core.closed_events(array(
                    select p from unnest(since.circuit_events) p
                    where p >= coalesce((select b.first_position from leat.log_begin b), 1)
                      and (key is null or p <@ (
                          select leat_core.key_candidates(key, int8range(since.circuit_events[1], since.position, '[]'), cardinality(since.circuit_events))))))
                where since.circuit_events is not null
            ) e
            union all
            select 0, d.channel_id, d.routing_key, d.message_id, d.changed_at, d.state, d.reason, d.opened_at, d.probe_at
            from jsonb_to_recordset((select s.data -> 'circuits' from leat_core.dropped_state() s)) d (channel_id integer, routing_key text, message_id bigint,
                changed_at timestamptz, state text, reason text, opened_at timestamptz, probe_at timestamptz)
            where since.position is null or (d.changed_at, coalesce(d.message_id, 0)) in (
                select u.at, coalesce(u.id, 0) from unnest(since.circuit_times, since.circuit_messages) u (at, id))
        ) k
        where (channels is null or k.channel_id = any (channels))
          and k.routing_key = coalesce(key, k.routing_key) -- a null key has been erased
        window w as (partition by k.channel_id, k.routing_key order by k.position desc)
    ) l
    where channels is distinct from '{}' and l.back <= 2 and l.state <> 'closed' and l.last_state <> 'closed'
$$;

-- Returns when the circuits that were not closed at a position had been opened. It reads all events of their queues' circuits.
create function leat_core.first_openings(upto bigint, channels integer[]) returns table (channel_id integer, routing_key text, opened_at timestamptz)
language sql stable set search_path = '' as $$
    select e.channel_id, e.routing_key, min(e.at)
    from (
        select e.*, max(e.position) filter (where e.kind = 'circuit.closed') over (partition by e.channel_id, e.routing_key) as closed
        from leat_core.rare_log('{circuit.opened,circuit.closed}', 0, upto, channels) e
    ) e
    where e.position > coalesce(e.closed, 0)
    group by e.channel_id, e.routing_key
$$;
