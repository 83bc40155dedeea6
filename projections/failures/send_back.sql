-- An operator sends messages to another channel by a return or a move (return.sql), by a redrive, or by a correction. On the way,
-- the forwards that have brought them to their queue are undone (leat_core.forwards_to_undo).

-- Returns some messages of locked runs as they go to the channel entry, in the order of their ids. The arrays are null if the runs have
-- none of them. Where parents names one of its forwarded dead letters, a message gets that one's key and headers, because forwards may
-- have replaced its routing keys. Only the history of deaths stays the latest. AMQP consumers get that history's last target as the
-- message's exchange, so it is set back as well.
create function leat_core.restore_messages(
    channel leat.channels, entry leat.channels, runs tid[], message_ids bigint[], parents bigint[],
    out ids bigint[], out origins bigint[], out keys text[], out headers jsonb[], out priorities smallint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    strangers boolean[]; -- AMQP messages that have not been forwarded by entry
begin
    with joined as materialized ( -- full joins prevent a nested loop plan
        select m.id, m.origin, m.rank, a.channel_id as former,
            case when p.parent is null then m.key else a.key end as key,
            case when p.parent is null then m.headers else a.headers end as headers,
            case when p.parent is not null then m.headers -> 'leat-deaths' end as deaths,
            p.id is not null and p.parent is not distinct from a.id as planned
        from (
            select i.id, coalesce(i.origin, i.id) as origin, coalesce(i.key, r.routing_key) as key, r.rank, r.headers
            from leat.queue_runs r
            cross join lateral unnest(r.ids, r.origins, r.keys) i (id, origin, key)
            where r.ctid = any (runs)
        ) m
        full join unnest(message_ids, parents) p (id, parent) on p.id = m.id
        full join leat_core.arrivals(null, array(select distinct u.id from unnest(parents) u (id) where u.id is not null order by 1), retained => true) a
            on a.id = p.parent
    )
    select array_agg(m.id), array_agg(m.origin), array_agg(m.key), array_agg(m.headers), array_agg(m.priority), array_agg(m.stranger)
    into ids, origins, keys, headers, priorities, strangers
    from (
        select j.id, j.origin, coalesce(j.key, '') as key, p.priority,
            case when j.deaths is null then j.headers else coalesce(j.headers, '{}') || jsonb_build_object('leat-deaths',
                jsonb_set(j.deaths, '{0,to}', coalesce(j.headers #> '{leat-deaths,0,to}', 'null')))
            end as headers,
            -- A message in any other queue shows that it came through AMQP's default exchange by its key.
            j.former is distinct from entry.id and (coalesce(entry.amqp, channel.amqp) is not null or j.headers ? 'leat-moved-to'
                or j.key in (channel.name, (select c.name::text collate "default" from leat.channels c where c.id = j.former))) as stranger
        from joined j
        cross join lateral leat_core.uncapped_priority(j.rank, channel.max_priority, j.origin) p
        where j.id is not null and j.planned
        order by j.id
    ) m;
    if true = any (strangers) then
        headers := leat_core.readdress(entry, strangers, origins, keys, headers);
    end if;
end
$$;

-- An AMQP consumer may retry a message by publishing it to the exchange and with the key of its delivery. This function finds those of the
-- wanted messages that would not reach entry again that way. They get the header leat-moved-to, as {"queue": name} or {"exchange": name},
-- with which they are delivered as if they had been published to entry. The others lose the header of an earlier move.
create function leat_core.readdress(entry leat.channels, wanted boolean[], origins bigint[], keys text[], inout headers jsonb[])
language plpgsql as $$ -- runs under its callers' settings
declare
    mark    jsonb := jsonb_build_object('leat-moved-to', jsonb_build_object(case when entry.kind = 'exchange' then 'exchange' else 'queue' end, entry.name));
    address record;
    lost    integer[];
    n       integer;
begin
    for address in
        select coalesce(m.headers #>> '{leat-deaths,0,to}', m.first) as name,
            array_agg(m.n::integer) as indexes, array_agg(m.key) as keys, array_agg(m.headers) as headers
        from (
            select u.n, u.key, coalesce(e.headers, '{}') || coalesce(u.headers, '{}') as headers,
                coalesce(e.headers #>> '{leat-moved-to,queue}', e.headers #>> '{leat-moved-to,exchange}', -- a correction may have been moved
                    (select c.name::text collate "default" from leat.channels c where c.id = e.channel_id)) as first
            from unnest(wanted, origins, keys, headers) with ordinality u (wanted, origin, key, headers, n)
            cross join lateral leat_core.event(u.origin) e
            where u.wanted
            offset 0
        ) m
        group by 1
    loop
        foreach n in array address.indexes loop
            headers[n] := nullif(headers[n] - 'leat-moved-to', '{}');
        end loop;
        continue when address.name = entry.name;
        lost := array(
            select unnest(address.indexes)
            except
            select address.indexes[r.n]
            from (select c.id from leat.channels c where c.name = address.name and c.deleted_at is null and c.kind = 'exchange' offset 0) x
            cross join lateral leat_core.routes_of(array_fill(x.id, array[cardinality(address.keys)]), address.keys, address.headers) r
            where r.target_id = entry.id);
        foreach n in array lost loop
            headers[n] := jsonb_set(coalesce(headers[n], '{}') || mark, '{leat-deaths,0,to}', 'null');
        end loop;
    end loop;
end
$$;

-- Returns the headers of messages that are republished from the channel source into entry. A republish keeps routing keys, by which consumers
-- may dispatch. So it readdresses only those messages whose key says nothing, or is hidden already.
create function leat_core.readdress_republished(source leat.channels, entry leat.channels, origins bigint[], keys text[], inout headers jsonb[])
language plpgsql as $$ -- runs under its callers' settings
declare
    own_key text := coalesce(leat_core.amqp_queue_name(source), source.name);
begin
    if source.kind = 'queue' and source.id <> entry.id then
        headers := leat_core.readdress(entry, array(
            select m.key = own_key or coalesce(m.key, '') = '' and entry.amqp is not null or m.headers ? 'leat-moved-to'
            from unnest(keys, headers) m (key, headers)), origins, keys, headers);
    end if;
end
$$;

-- Moves some messages of locked runs to the channel entry, and with follow_links also along its links. parents is that of
-- leat_core.restore_messages, and data goes into the event message.redriven. A message stays as a whole if a copy of it cannot be made:
--
--   no_room     a queue that evicts is full (room.sql)
--   kept        it would reach a queue that is barred to it. barred_ids and barred_queues list such pairs
--   unroutable  no link takes it to a queue or a stream
--
-- The messages that are neither there nor in sent are busy. circuit_open counts the copies that have become dead letters behind a circuit.
create function leat_core.send_back(
    channel leat.channels, entry leat.channels, now_ timestamptz, actor text, runs tid[], message_ids bigint[], parents bigint[], follow_links boolean,
    data jsonb default '{}', expires_at timestamptz default null, barred_ids bigint[] default null, barred_queues integer[] default null,
    out sent int8multirange, out no_room int8multirange, out kept int8multirange, out unroutable int8multirange, out circuit_open bigint
)
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    m       record := leat_core.restore_messages(channel, entry, runs, message_ids, parents);
    reach   record;
    crowded int8multirange;
    w       leat.written;
begin
    select '{}', '{}', '{}', '{}', 0 into sent, no_room, kept, unroutable, circuit_open;
    if m.ids is null then
        return;
    end if;
    reach := leat_core.destinations_of(entry, follow_links, m.keys, m.headers, m.origins);
    if barred_ids is not null then
        kept := leat_core.id_set(array(
            select b.id
            from (select m.ids[d.n], d.channel from unnest(reach.msg_indexes, reach.channels) d (n, channel)
                intersect select * from unnest(barred_ids, barred_queues)) b (id)));
    end if;
    select leat_core.check_room(array_agg(m.ids[d.n]), array_agg(d.channel), array_agg(m.origins[d.n])) into crowded
    from unnest(reach.msg_indexes, reach.channels) d (n, channel)
    where not kept @> m.ids[d.n];
    if crowded is null then
        return;
    end if;
    no_room := crowded;
    crowded := crowded + kept;
    if crowded <> '{}' then
        select array_agg(u.id) as ids, array_agg(u.origin) as origins, array_agg(u.key) as keys, array_agg(u.headers) as headers, array_agg(u.priority) as priorities
        into m
        from unnest(m.ids, m.origins, m.keys, m.headers, m.priorities) u (id, origin, key, headers, priority)
        where not crowded @> u.id;
        if m.ids is null then
            return;
        end if;
    end if;
    w := leat_core.write_messages(entry.id, false, m.keys, null, array_fill(actor, array[cardinality(m.ids)]), m.headers,
        priorities => m.priorities, expires_ats => case when expires_at is not null then array_fill(expires_at, array[cardinality(m.ids)]) end,
        requests => leat_core.series(cardinality(m.ids)), channels => case when not follow_links then '{}'::integer[] end,
        cause => 'redrive', source => channel.id, parents => m.ids, origins => m.origins);
    sent := leat_core.id_set(array(select m.ids[n] from unnest(w.msg_indexes) n));
    unroutable := leat_core.id_set(array(select u.id from unnest(m.ids, w.statuses) u (id, status) where coalesce(u.status, 'stored') = 'stored')) - sent;
    circuit_open := coalesce(cardinality(array_positions(w.dead, true)), 0);
    perform leat_core.move_runs(now_, 'message.redriven', channel.id, actor, leat_core.split_runs(runs, sent), data => jsonb_build_object('to', entry.name) || data);
end
$$;

-- Returns the queues and streams that messages reach from the channel entry, with the index of the message for each.
create function leat_core.destinations_of(
    entry leat.channels, follow_links boolean, keys text[], headers jsonb[], origins bigint[], out msg_indexes integer[], out channels integer[]
)
language plpgsql stable as $$ -- runs under its callers' settings
begin
    if follow_links and entry.linked then
        select r.msg_indexes, r.channels into msg_indexes, channels from leat_core.route(entry.id, keys, headers, origins) r;
    end if;
    if entry.kind <> 'exchange' then
        msg_indexes := leat_core.series(cardinality(keys)) || msg_indexes;
        channels := array_fill(entry.id, array[cardinality(keys)]) || channels;
    end if;
end
$$;

-- Sends the dead letters of locked runs to the channel target, and along its links. The results are those of leat_core.send_back.
-- If a queue has forwarded a message and kept it too, it is barred to that message, and so are the queues before it: the kept dead
-- letter can still get there.
create function leat_core.redrive_runs(
    channel leat.channels, now_ timestamptz, actor text, target text, runs tid[], ttl interval,
    out sent int8multirange, out no_room int8multirange, out kept int8multirange, out unroutable int8multirange
)
language plpgsql as $$ -- runs under its callers' settings
declare
    entry leat.channels := leat_core.redrive_target(channel, target);
    plan  record;
begin
    with dead as materialized (
        select unnest(r.ids) as id, r.headers ? 'leat-deaths' as forwarded from leat.queue_runs r where r.ctid = any (runs)
    ), forwards as materialized (
        select f.*, bool_or(f.kept) over (partition by f.id order by f.step) as barred
        from leat_core.forwards_to_undo(channel.id, array(select d.id from dead d where d.forwarded order by 1), target, false) f
    )
    select array_agg(d.id) as ids, array_agg(f.parent) as parents,
        (select array_agg(b.id order by b.id, b.step) from forwards b where b.barred) as barred_ids,
        (select array_agg(b.source order by b.id, b.step) from forwards b where b.barred) as barred_queues
    into plan
    from dead d
    full join (select f.id, f.parent from forwards f where f.step = f.depth) f on f.id = d.id; -- a full join prevents a nested loop plan
    select s.sent, s.no_room, s.kept, s.unroutable into sent, no_room, kept, unroutable
    from leat_core.send_back(channel, entry, now_, actor, runs, plan.ids, plan.parents, true,
        expires_at => now_ + ttl, barred_ids => plan.barred_ids, barred_queues => plan.barred_queues) s;
end
$$;

-- Returns the channel that a redrive of a queue's dead letters names, or refuses it.
create function leat_core.redrive_target(queue leat.channels, target text) returns leat.channels
language plpgsql as $$ -- runs under its callers' settings
declare
    entry leat.channels := leat_core.live_channel(target, 'to');
begin
    if entry.id = queue.id then
        raise exception 'to must be another channel than the queue: leave it out to recover into the queue' using errcode = 'LE003', column = 'to';
    end if;
    return entry;
end
$$;
