-- A rebuild does not empty leat.circuits, so the table is wrong only after a manual edit, or a restore from an archive.
-- These functions repair it from the log. Only the failures of keys that are still below their threshold are lost.

-- Repairs leat.circuits, and adapts the rebuilt runs and lanes to it.
create function leat_core.rebuild_circuits() returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    recreated integer[]; -- queues
    border    record;
begin
    lock table leat.circuits in share row exclusive mode;
    delete from leat.circuits c
    where c.state <> 'closed'
      and not exists (
        select from leat_core.fold_circuits() f
        where f.channel_id = c.channel_id and f.routing_key = c.routing_key);
    insert into leat.circuits as c (channel_id, routing_key, state, message_id, reason, opened_at, changed_at, probe_at,
        admitted, late_arrivals)
    select f.channel_id, f.routing_key, f.state, f.message_id, f.reason, coalesce(f.opened_at, f.changed_at), f.changed_at, f.probe_at,
        case when f.state = 'half_open' then array[f.message_id] else '{}' end, true
    from leat_core.fold_circuits() f
    on conflict (channel_id, routing_key) do update
        set state = excluded.state, message_id = excluded.message_id, probe_at = excluded.probe_at,
            changed_at = excluded.changed_at, late_arrivals = true,
            admitted = case when excluded.message_id = any (c.admitted) then c.admitted else c.admitted || excluded.admitted end
        where c.state not in ('closing', excluded.state);
    recreated := array(select distinct c.channel_id from leat.circuits c where c.state <> 'closed' and c.skipped_until is null);
    perform leat_core.restore_notes(recreated) where recreated <> '{}';
    -- A restored database has no checkpoint. Any other knows the corrections before it, unless it has lost circuits.
    perform leat_core.restore_places((select max(c.position) from leat.checkpoints c where recreated = '{}'));
    insert into leat.lanes (channel_id, routing_key, head_id, state) -- keys with a half-open circuit need a row so that their trial message is delivered
    select c.channel_id, c.routing_key, c.message_id, $LANE_READY
    from leat.circuits c
    where c.state = 'half_open' and not exists (select from leat.lanes l where l.channel_id = c.channel_id and l.routing_key = c.routing_key);
    for border in -- a run must not span a correction or its place, and the key need not wait for its lowest ID
        select c.channel_id as queue, c.routing_key as key, b.id
        from leat.circuits c
        cross join lateral jsonb_each((leat_core.circuit_of(c.channel_id, c.routing_key)).places) p
        cross join lateral (values (p.value::bigint), (p.key::bigint), (p.key::bigint + 1)) b (id)
    loop
        perform leat_core.split_runs(array(
            select r.tid from leat_core.lane_runs(border.queue, border.key, 0) r
            union all
            select r.ctid from leat.queue_runs r where r.channel_id = border.queue and r.routing_key = border.key and r.state = $IN_FLIGHT and r.first_id > 0
            union all
            select r.ctid from leat.queue_runs r where r.channel_id = border.queue and r.routing_key = border.key and r.state = $DEAD and r.fifo),
            int8multirange(int8range(border.id, null)));
        update leat.lanes l set state = $LANE_READY, due_at = null
        where l.channel_id = border.queue and l.routing_key = border.key and l.state = $LANE_WAITING;
    end loop;
end
$$;

-- Returns what the event circuit.opened records for leat_core.restore_notes. A circuit from before 1.8.0 does not record
-- skippedUntil, so that it infers the due times of its dead letters after a restore too.
create function leat_core.circuit_notes(circuit leat.circuits) returns jsonb
language sql stable as $$
    select jsonb_strip_nulls(jsonb_build_object(
        'skippedUntil', case when not circuit.inferred then circuit.skipped_until end,
        'expiredUntil', circuit.expired_until,
        'stillAdmitted', nullif(circuit.admitted, '{}')))
$$;

-- Tells recreated circuits which dead letters they have skipped, and which messages they have admitted. Their last
-- circuit.opened event has both, and the recoveries after it have admitted more. Where an event from before 1.9.0 does
-- not say what was skipped, leat_core.circuit_of infers it.
create function leat_core.restore_notes(queues integer[]) returns void
language plpgsql set enable_nestloop = off as $$
declare
    oldest bigint := (select min(r.first_id) from leat.queue_runs r where r.channel_id = any (queues) and r.state <= $IN_FLIGHT);
begin
    with opened as materialized (
        select distinct on (e.channel_id, e.routing_key) e.channel_id, e.routing_key, e.position, e.data, c.message_id
        from leat_core.rare_log('{circuit.opened}', 0, null, queues) e
        join leat.circuits c on c.channel_id = e.channel_id and c.routing_key = e.routing_key and c.state <> 'closed' and c.skipped_until is null
        order by e.channel_id, e.routing_key, e.position desc
    ), moves as ( -- the last death and the last recovery of each message
        select m.id, max(e.position) filter (where e.reason is null) as recovered,
            (array_agg(e.actor order by e.position desc))[1] is distinct from 'leat' as by_hand,
            (array_agg(e.reason order by e.position desc) filter (where e.reason is not null))[1] <> 'circuit_open' as failed
        from leat_core.walk($q$
            select e.position, e.actor, e.data ->> 'reason', e.message_ids, e.message_ranges
            from leat.events e
            where e.position >= $1 and e.position < $2 and e.channel_id = any ($3) and e.message_ids is not null
              and e.kind in (select x.kind from leat.effects x where x.state = $DEAD or x.attempts is null) $q$,
            case when oldest is null then '{}' else leat_core.parts(oldest, null) end, queues)
            e (position bigint, actor text, reason text, ids bigint[], ranges int8multirange)
        cross join lateral (select unnest(e.ids) union all select generate_series(lower(s), upper(s) - 1) from unnest(e.ranges) s) m (id)
        group by m.id
    ), admitted as (
        select o.channel_id, o.routing_key, array_agg(m.id) as ids, jsonb_object_agg(m.id, m.recovered) filter (where m.by_hand) as admissions,
            bool_or(m.id = o.message_id and m.failed and not m.by_hand) as probe_repeats
        from opened o
        join (select r.channel_id, r.routing_key, unnest(r.ids) as id from leat.queue_runs r where r.fifo and r.state <= $IN_FLIGHT) r
            on r.channel_id = o.channel_id and r.routing_key = o.routing_key
        join moves m on m.id = r.id
        where m.recovered > o.position or o.data -> 'stillAdmitted' @> to_jsonb(m.id)
        group by o.channel_id, o.routing_key
    )
    update leat.circuits c
    set skipped_until = (o.data -> 'skippedUntil')::bigint, expired_until = (o.data ->> 'expiredUntil')::timestamptz,
        admitted = array(select unnest(c.admitted) union select unnest(a.ids) order by 1), admissions = a.admissions,
        probe_repeats = coalesce(a.probe_repeats, false)
    from opened o
    left join admitted a on a.channel_id = o.channel_id and a.routing_key = o.routing_key
    where c.channel_id = o.channel_id and c.routing_key = o.routing_key;
end
$$;

-- Gives the corrections in FIFO queues their places, whether or not their circuits are closed. It looks for them in the
-- log after a position, or in all of it if that is null.
create function leat_core.restore_places(after bigint) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    queues integer[];
    oldest bigint;
begin
    select array_agg(distinct r.channel_id), min(r.first_id) into queues, oldest from leat.queue_runs r where r.fifo;
    if queues is null then
        return;
    end if;
    with keys as materialized (
        select r.channel_id, r.routing_key, leat_core.infer_places(r.channel_id, r.routing_key, array_agg(r.id)) as places
        from (select r.channel_id, r.routing_key, unnest(r.ids) as id from leat.queue_runs r where r.fifo) r
        where r.id in (
            select e.correction
            from leat_core.walk($q$
                select (e.data -> 'correction')::bigint
                from leat.events e
                where e.position >= $1 and e.position < $2 and e.channel_id = any ($3) and e.message_ids is not null
                  and e.kind = 'message.redriven' and e.data ? 'correction' $q$,
                leat_core.parts(greatest(oldest, after), null), queues) e (correction bigint))
        group by r.channel_id, r.routing_key
    )
    insert into leat.circuits as c (channel_id, routing_key, state, changed_at, places)
    select k.channel_id, k.routing_key, 'closed', clock_timestamp(), k.places from keys k where k.places is not null
    on conflict on constraint circuits_pkey do update set places = excluded.places || coalesce(c.places, '{}');
end
$$;
