-- Compares the snapshots with the log, oldest first, and returns the differences of the first wrong one: the later ones
-- are built on it. Each is computed again from the previous one, so only the changes between two snapshots have to fit
-- in memory.
create function leat_core.verify_snapshots() returns table (snapshot bigint, message_id bigint, channel_id integer, log jsonb, view jsonb)
language plpgsql stable set search_path = '' set work_mem = '4MB' as $$
#variable_conflict use_column
declare
    previous leat.snapshots;
    step     record;
begin
    if exists (select from leat_core.gaps() g where g.restored is null)
        or (leat_core.snapshot_before(null)).position is null and exists (select from leat.snapshots)
    then
        return; -- queries ignore snapshots after a partition that was dropped by hand, which leat_core.verify_views reports
    end if;
    return query -- check the id range and count of each chunk, which queries trust without unpacking it
    select c.since, c.first_id, c.channel_id, jsonb_build_object('first', m.first, 'last', m.last, 'messages', m.size),
        jsonb_build_object('first', c.first_id, 'last', c.last_id, 'messages', cardinality(c.skips))
    from leat.snapshot_chunks c, lateral (select min(m.id), max(m.id), count(*), count(m.id) from leat_core.unpack(c) m) m (first, last, size, ids)
    where (m.first, m.last, m.size) is distinct from (c.first_id, c.last_id, m.ids)
    order by c.since
    limit 1;
    if found then
        return;
    end if;
    select s.* into previous from leat.snapshots s, leat.log_begin b where s.position >= b.first_position - 1 order by s.position limit 1;
    if found then
        return query select previous.position, d.* from leat_core.verify_first_snapshot(previous) d;
        if found then
            return;
        end if;
    end if;
    previous.known_from := coalesce(previous.known_from, (select b.event from leat.log_begin b), 0);
    for step in
        select coalesce(s.position, c.position) as position, s as stored, coalesce(c.ended, 0) as ended
        from leat.snapshots s
        full join (
            select c.position, sum(c.ended) as ended
            from (
                select m.until, count(*) from leat.snapshot_chunks c, leat_core.unpack(c) m where m.until < 9223372036854775807 group by 1
                union all
                select distinct c.since, 0 from leat.snapshot_chunks c
            ) c (position, ended)
            group by 1
        ) c on c.position = s.position
        where previous.position is null or coalesce(s.position, c.position) > previous.position
        order by 1
    loop
        if (step.stored).position is null then
            return query select step.position, 0::bigint, 0, null::jsonb, '{"error": "messages refer to it, but it does not exist"}'::jsonb;
        else
            return query
            select step.position, d.* from leat_core.verify_span(coalesce(previous.position, 0), step.position, step.ended) d
            union all
            select step.position, 0, 0, d.log, d.view
            from (select min(s.earliest) from leat_core.survey_span(coalesce(previous.position, 0), step.position) s) s (earliest),
                lateral (values (jsonb_build_object('earliest', s.earliest, 'knownFrom', previous.known_from),
                    jsonb_build_object('earliest', (step.stored).earliest, 'knownFrom', (step.stored).known_from))) d (log, view)
            where d.log <> d.view
            union all
            select step.position, d.* from leat_core.verify_lists(step.stored) d;
        end if;
        exit when found;
        previous := step.stored;
    end loop;
end
$$;

-- Formats a snapshot's message for a verification report.
create function leat_core.describe(m leat.snapshot_message) returns jsonb
language sql stable as $$
    select case when m.id is not null then jsonb_strip_nulls(jsonb_build_object('state', ('{ready,delayed,in_flight,dead}'::text[])[m.state + 1],
        'attempts', m.attempts, 'dueAt', m.due_at, 'priority', m.priority, 'origin', m.origin, 'copied', m.copied, 'changed', m.changed,
        'delivered', m.delivered, 'recovered', m.recovered, 'until', nullif(m.until, 9223372036854775807))) end
$$;

-- Checks that the message states added or ended by the snapshot at position upto match the events since the previous
-- snapshot. The "ended" argument is the number of stored message states that are marked as ending at upto.
create function leat_core.verify_span(after bigint, upto bigint, ended numeric) returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' set work_mem = '4MB' as $$
    with changes as materialized (
        select * from leat_core.span_changes(after, upto)
    ), logged as (
        select x.id, x.origin, x.copied, x.changed, x.delivered, x.recovered, x.due_at, x.channel_id, x.attempts, x.state, x.priority, null::tid, null::bigint
        from changes x
        where x.state is not null
    ), stored as (
        select m.id, m.origin, m.copied, m.changed, m.delivered, m.recovered, m.due_at, c.channel_id, m.attempts, c.state, m.priority, null::tid,
            case when m.until <= upto then m.until end
        from leat.snapshot_chunks c, leat_core.unpack(c) m
        where c.since = upto
    )
    select coalesce(l.id, s.id), coalesce(l.channel_id, s.channel_id),
        leat_core.describe(row(l.*)::leat.snapshot_message), leat_core.describe(row(s.*)::leat.snapshot_message)
    from (table logged except all table stored) l
    full join (table stored except all table logged) s on s.id = l.id
    union all
    select x.id, x.channel_id, jsonb_build_object('until', upto), jsonb_build_object('until', nullif(x.until, 9223372036854775807))
    from changes x
    where x.until <> upto
    union all -- messages wrongly marked as ended; this full scan runs only if the counts differ
    select m.id, c.channel_id, '{"until": null}', jsonb_build_object('until', upto)
    from leat.snapshot_chunks c, leat_core.unpack(c) m
    where ended > (select count(*) from changes x where x.until = upto) and m.until = upto
      and not exists (select from changes x where x.id = m.id and x.chunk = c.ctid)
$$;

-- Verifies the snapshot at the start of the retained log, most of whose source events are gone. Messages whose events
-- retention has kept are compared with those events. Any other message in the snapshot must have left its queue since.
create function leat_core.verify_first_snapshot(first leat.snapshots) returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' set work_mem = '4MB' set enable_nestloop = off as $$
    with living as materialized (
        select leat_core.living_channels(first.position, null) as ids
    ), logged as materialized (
        select r.id, r.origin, r.copied, r.changed, r.delivered, r.recovered, r.due_at, r.channel_id, r.attempts, r.state, r.priority, null::tid, null::bigint
        from living l, leat_core.replay(0, first.position, l.ids) r
    ), stored as materialized (
        select r.id, r.origin, r.copied, r.changed, r.delivered, r.recovered, r.due_at, r.channel_id, r.attempts, r.state, r.priority, null::tid, null::bigint
        from living l, leat_core.replay(first.position, first.position, l.ids) r
    )
    select coalesce(l.id, s.id), coalesce(l.channel_id, s.channel_id),
        leat_core.describe(row(l.*)::leat.snapshot_message), leat_core.describe(row(s.*)::leat.snapshot_message)
    from (table logged except all table stored) l
    full join (table stored except all table logged) s on s.id = l.id
    where l.id is not null or s.id in (
        select r.id
        from leat_core.replay((leat_core.snapshot_before(null)).position, null,
            array(select c.id from leat.channels c where c.deleted_at is null), int8range(null, first.position, '[]')) r
        where r.state is not null)
    union all
    select * from leat_core.verify_lists(first)
$$;

-- Compares the lists of channels and circuits that a snapshot has with those that follow from the previous lists.
create function leat_core.verify_lists(stored leat.snapshots) returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language plpgsql stable set search_path = '' as $$
#variable_conflict use_column
declare
    since leat.snapshots := leat_core.lists_before(stored.position - 1);
begin
    if stored.channels is null then
        return;
    end if;
    return query
    select 0::bigint, id, jsonb_build_object('exists', l.id is not null), jsonb_build_object('exists', s.id is not null)
    from unnest(leat_core.living_channels(stored.position, since)) l (id)
    full join unnest(stored.channels) s (id) using (id)
    where l.id is null or s.id is null;
    if leat_core.circuits_changed(stored.position, since) or (stored.circuit_events, stored.circuit_times, stored.circuit_messages)
        is distinct from (since.circuit_events, since.circuit_times, since.circuit_messages)
    then -- compare circuit states, because an erasure may have blanked the circuit events
        return query
        select coalesce(l.message_id, s.message_id, 0), coalesce(l.channel_id, s.channel_id), to_jsonb(l) - 'channel_id', to_jsonb(s) - 'channel_id'
        from leat_core.fold_circuits(stored.position, stored.channels, since) l
        full join leat_core.fold_circuits(stored.position, stored.channels, stored) s on s.channel_id = l.channel_id and s.routing_key = l.routing_key
        where l is distinct from s;
    end if;
end
$$;

-- Compares the checkpoint with the snapshots, which the caller has verified. It skips erased data, which looks
-- different in the checkpoint and the log, and messages that have since left their queues and been dropped by
-- retention.
create function leat_core.verify_checkpoint() returns table (snapshot bigint, message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' set work_mem = '4MB' as $$
    with copy as materialized (
        select c.position, greatest(c.position, (select max(i) from unnest(c.included) i)) as upto from leat.checkpoints c order by c.position desc limit 1
    ), queues as materialized (
        select c.*, q.ids
        from copy c, lateral (select array(select q.id from leat.channels q where q.id = any (leat_core.channels_at(c.upto)) and q.kind = 'queue')) q (ids)
        where not exists (select from leat_core.gaps() g where g.restored is null)
          and not exists (select from leat.log_begin b where c.upto < coalesce((leat_core.snapshot_before(c.upto)).known_from, b.event))
    ), logged as (
        select m.id, m.channel_id, m.gone, greatest(m.state, $DELAYED) as state, m.rank, m.routing_key, m.deliveries, m.delivery, m.due_at, m.expires_at,
            m.owner, m.cause, m.died_at, coalesce(m.origin, m.id) as origin, m.headers
        from queues q, leat_core.messages_at(q.upto, null, q.ids, base => coalesce((leat_core.snapshot_before(q.upto)).position, 0)) m
    ), copied as (
        select f.id, f.channel_id, false as gone, greatest(f.state, $DELAYED) as state, f.rank, f.routing_key, f.deliveries, f.delivery, f.due_at, f.expires_at,
            f.owner, f.cause, f.died_at, coalesce(f.origin, f.id) as origin, f.headers
        from queues q, leat_core.fold(true, false, q.upto, q.ids) f
    )
    select (select c.position from copy c), coalesce(l.id, c.id), coalesce(l.channel_id, c.channel_id),
        to_jsonb(l) - '{id,channel_id,gone}'::text[], to_jsonb(c) - '{id,channel_id,gone}'::text[]
    from logged l
    full join copied c on c.id = l.id
    where case when l is not distinct from c or l.gone and c.id is not null then false
        else (select e.payload is null from leat_core.event(l.origin) e) is not true end
$$;
