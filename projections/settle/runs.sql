-- A run is a row of leat.queue_runs: a batch of messages in the same state. Messages change in three steps: lock their
-- runs, split the runs so that they have no other messages, and move the runs by an event.

-- Returns the set of all ids up to last, or null if last is null.
create function leat_core.ids_up_to(last bigint) returns int8multirange
language sql immutable as $$
    select case when last is not null then int8multirange(int8range(null, least(last, 9223372036854775806), '[]')) end
$$;

-- Returns ids as a set that a scan can test quickly.
create function leat_core.id_set(ids bigint[]) returns int8multirange
language sql immutable as $$
    select coalesce(range_agg(int8range(i, i, '[]')), '{}') from unnest(ids) i
$$;

-- Splits locked runs so that the wanted messages have runs of their own, and returns these runs. If wanted is null, all
-- messages are wanted. The id ranges of the parts do not overlap, so a requeued message keeps its place in the order.
-- Dead letters of a standard queue are exempt, because they are unordered.
create function leat_core.split_runs(runs tid[], wanted int8multirange) returns tid[]
language plpgsql as $$ -- runs under its callers' settings
declare
    parts record;
begin
    if wanted is null or not exists (
        select from leat.queue_runs r
        where r.ctid = any (runs) and not wanted @> int8range(r.first_id, r.ids[cardinality(r.ids)], '[]'))
    then
        return runs;
    end if;
    with parts as materialized (
        select p.tid, p.wanted, array_agg(p.id order by p.n) as ids,
            case when bool_or(p.origin is not null) then array_agg(p.origin order by p.n) end as origins,
            array_agg(p.key order by p.n) filter (where p.key is not null) as keys
        from (
            select r.ctid as tid, i.id, i.n, r.origins[i.n] as origin, r.keys[i.n] as key, wanted @> i.id as wanted,
                case when r.fifo or r.state < $DEAD then i.n - row_number() over (partition by r.ctid, wanted @> i.id order by i.n) end as island
            from leat.queue_runs r
            cross join lateral unnest(r.ids) with ordinality i (id, n)
            where r.ctid = any (runs) and not wanted @> int8range(r.first_id, r.ids[cardinality(r.ids)], '[]')
        ) p
        group by p.tid, p.wanted, p.island
    ), split as materialized (
        select p.tid from parts p group by p.tid having count(*) > 1
    ), made as (
        insert into leat.queue_runs as n (channel_id, fifo, first_id, state, rank, routing_key, deliveries, delivery, due_at,
            expires_at, owner, cause, died_at, headers, ids, origins, keys, returned, mark)
        select r.channel_id, r.fifo, p.ids[1], r.state, r.rank, r.routing_key, r.deliveries, r.delivery, r.due_at,
            r.expires_at, r.owner, r.cause, r.died_at, r.headers, p.ids, p.origins, p.keys, leat_core.returned_of_part(r.returned, p.ids[1]), r.mark
        from split s
        join parts p on p.tid = s.tid
        join leat.queue_runs r on r.ctid = s.tid
        returning n.ctid as tid, wanted @> n.first_id as wanted
    ), gone as (
        delete from leat.queue_runs r using split s where r.ctid = s.tid
    )
    select array(select m.tid from made m where m.wanted) as made,
        array(select p.tid from parts p where p.wanted and p.tid not in (select s.tid from split s)) as whole,
        array(select p.tid from parts p) as seen
    into parts;
    return parts.made || parts.whole || array(select u.tid from unnest(runs) u (tid) where u.tid not in (select s.tid from unnest(parts.seen) s (tid)));
end
$$;

-- Splits locked runs wherever the routing key changes, and returns the resulting runs. Everything that selects by key
-- does this first: dead-lettering, filtered polls and key_concurrency.
create function leat_core.unmix_runs(inout runs tid[])
language plpgsql as $$ -- runs under its callers' settings
begin
    if runs = '{}' then
        return;
    end if;
    with mixed as (
        delete from leat.queue_runs r where r.ctid = any (runs) and r.keys is not null returning r.*
    ), made as (
        insert into leat.queue_runs as n (channel_id, fifo, first_id, state, rank, routing_key, deliveries, delivery, due_at,
            expires_at, owner, headers, ids, origins, returned, mark)
        select r.channel_id, r.fifo, r.ids[p.low], r.state, r.rank, r.keys[p.low], r.deliveries, r.delivery, r.due_at,
            r.expires_at, r.owner, r.headers, r.ids[p.low:p.high], r.origins[p.low:p.high], leat_core.returned_of_part(r.returned, r.ids[p.low]), r.mark
        from mixed r
        cross join lateral (
            select i as low, lead(i - 1, 1, cardinality(r.ids)) over () as high
            from generate_subscripts(r.ids, 1) i
            where r.keys[i] is distinct from r.keys[i - 1]
        ) p
        returning n.ctid as tid
    )
    select array(select r.ctid from leat.queue_runs r where r.ctid = any (runs) and r.keys is null union all select m.tid from made m) into runs;
end
$$;

-- Appends events of one kind for all messages of locked runs, and applies the state change that leat.effects defines
-- for that kind. Returns the new ctids of the runs, and their message ids. It also updates the FIFO keys in leat.lanes,
-- which the caller has locked. If stay is true, the runs are left unchanged, because another event about them follows
-- at once.
--
-- A mark in an event's data stays with its messages (leat.mark). A recovery resets the attempts, so it marks those that had any as sent.
--
-- The cost depends on the number of runs, not of messages: an event stores id ranges if that is much shorter than a
-- list. In-flight messages are always listed by id, which is faster for histories and statistics to search.
create function leat_core.move_runs(
    now_    timestamptz,
    kind    leat.event_kind,
    channel integer,
    actor   text,
    inout runs tid[],
    due     timestamptz default null,
    expires timestamptz default null,
    data    jsonb default null,
    stay    boolean default false,
    priority smallint default null, -- the new priority, for message.altered
    times   jsonb default null, -- by first_id, the dueAt and expiresAt of runs that have their own: see kept_times.sql
    out ids  int8multirange,
    out size bigint
)
language plpgsql as $$ -- runs under its callers' settings
declare
    effect record;
    part   record; -- the runs that one event covers: at most 10,000 messages
    event  bigint;
    moved  tid[] := '{}';
    keys   text[] := '{}'; -- the routing key of each affected FIFO run
    counts integer[] := '{}'; -- how many messages of each affected FIFO run were in flight
    heads  bigint[] := '{}';
    dead   text[] := '{}'; -- routing keys of FIFO dead letters
begin
    ids := '{}';
    size := 0;
    if runs = '{}' then
        return;
    end if;
    perform leat_core.fence();
    select x.state, x.attempts, coalesce(x.state <= $DELAYED, false) as waits, c.limit_messages + c.limit_bytes > 0 as limited,
        x.kind in ('message.retried', 'message.lease_expired') and due > now_ and c.mode <> 'fifo' as backoff, -- kinds: fails - message.dead_lettered
        case when c.mode <> 'fifo' then c.message_ttl end as message_ttl -- otherwise leat_core.recover_fifo decides
    into effect
    from leat.effects x
    join leat.channels c on c.id = channel
    where x.kind = move_runs.kind;
    if effect.attempts is null then
        expires := coalesce(expires, now_ + nullif(effect.message_ttl, '0'));
    end if;
    if effect.limited and not stay then
        perform leat_core.add_size(channel, case when effect.waits then 1 else -1 end, array(
            select o.id
            from leat.queue_runs r
            cross join lateral unnest(coalesce(r.origins, r.ids)) o (id)
            where r.ctid = any (runs) and (r.state <= $DELAYED) <> effect.waits),
            (select min(r.first_id) from leat.queue_runs r where effect.backoff and r.ctid = any (runs)));
    end if;
    for part in
        select array_agg(r.tid) as runs, range_agg(r.span) as ids, sum(r.size) as size,
            case when min(r.delivery) = max(r.delivery) then min(r.delivery) end as delivery, count(r.delivery) > 0 as leased,
            array_agg(r.routing_key) filter (where r.in_lane) as keys,
            array_agg(case when r.delivery is null then 0 else r.size end) filter (where r.in_lane) as counts,
            array_agg(r.first_id) filter (where r.in_lane) as heads,
            array_agg(r.routing_key) filter (where r.dead) as dead,
            coalesce(case when effect.waits then (r.times ->> 'dueAt')::timestamptz end, due) as due,
            coalesce(case when effect.waits then (r.times ->> 'expiresAt')::timestamptz end, expires) as expires,
            case when r.was_sent then coalesce(data, '{}') || '{"mark": "sent"}' when effect.waits then data else coalesce(data || r.times, data) end as data
        from (
            select r.ctid as tid, r.routing_key, r.first_id, cardinality(r.ids) as size, move_runs.times -> r.first_id::text as times,
                -- Dead letters do not affect the lane of their FIFO key, unless this event recovers them.
                r.fifo and (r.state < $DEAD or effect.attempts is null) as in_lane, r.fifo and r.state = $DEAD as dead,
                case when r.state = $IN_FLIGHT then r.delivery end as delivery,
                move_runs.kind = 'message.recovered' and r.deliveries > 0 as was_sent,
                case
                    when r.ids[cardinality(r.ids)] - r.first_id < cardinality(r.ids)
                    then int8multirange(int8range(r.first_id, r.ids[cardinality(r.ids)], '[]'))
                    else (select range_agg(int8range(i.id, i.id, '[]')) from unnest(r.ids) i (id))
                end as span,
                (sum(cardinality(r.ids)) over (order by r.first_id) - 1) / 9800 as part
            from leat.queue_runs r
            where r.ctid = any (runs)
        ) r
        group by r.part, r.times, r.was_sent
        order by r.part, r.times, r.was_sent desc
    loop
        insert into leat.events (at, kind, channel_id, actor, delivery, due_at, expires_at, priority, data, message_ids, message_ranges)
        select now_, move_runs.kind, channel, actor, part.delivery, part.due, part.expires, priority, part.data,
            case when n.few then '{}' else array(select generate_series(lower(s), upper(s) - 1) from unnest(part.ids) s) end,
            case when n.few then part.ids end
        from (select 2 * count(*) < part.size and not part.leased and move_runs.kind <> 'message.altered' as few from unnest(part.ids)) n
        returning position into event;
        if not stay and effect.state is null then
            delete from leat.queue_runs r where r.ctid = any (part.runs);
        elsif not stay then
            with changed as (
                update leat.queue_runs r
                set state = case when effect.state = $DELAYED and due <= now_ and not r.fifo then $READY else effect.state end, -- if already due, make it ready without a sweep
                    deliveries = coalesce(r.deliveries + effect.attempts, 0), due_at = part.due,
                    returned = case
                        when not r.fifo and (effect.state = $READY or (effect.state = $DELAYED and due <= now_)) then (select leat_core.return_position())
                        when effect.backoff then leat_core.backoff_mark(r.first_id)
                        when effect.state = $DELAYED and r.due_at = part.due and leat_core.marks_backoff(r.returned) then r.returned -- only a new priority
                    end,
                    mark = greatest(r.mark, (part.data ->> 'mark')::leat.mark),
                    rank = coalesce(9 - priority, r.rank),
                    delivery = case effect.state when $IN_FLIGHT then r.delivery when $DEAD then event end,
                    owner = case when effect.state = $IN_FLIGHT then r.owner end,
                    expires_at = case when effect.attempts is null then part.expires when effect.state < $DEAD then r.expires_at end,
                    cause = case when effect.state = $DEAD then part.data - 'stack' end, -- omit the stack trace, which would slow down every scan of dead letters
                    died_at = case when effect.state = $DEAD then now_ end
                where r.ctid = any (part.runs)
                returning r.ctid as tid
            )
            select moved || array_agg(c.tid) into moved from changed c;
        end if;
        ids := ids + part.ids;
        size := size + part.size;
        keys := keys || part.keys;
        counts := counts || part.counts;
        heads := heads || part.heads;
        dead := dead || part.dead;
    end loop;
    if stay then
        return;
    end if;
    runs := moved;
    if effect.state is null and keys || dead <> '{}' then
        perform leat_core.forget_places(channel, keys || dead, ids);
    end if;
    if dead <> '{}' then
        perform leat_core.resume_probes(channel, dead, ids, now_, actor);
    end if;
    if keys <> '{}' and effect.state is distinct from $IN_FLIGHT then
        if (effect.state is null or (effect.state <= $DELAYED and effect.attempts is not null))
            and exists (select from leat.circuits c where c.channel_id = channel and c.state <> 'closed')
        then
            if effect.state is null then
                perform leat_core.leave_circuits(now_, array[channel], keys, ids, false, actor);
            else
                perform leat_core.dead_letter_waiting(channel, now_, actor, keys);
            end if;
        end if;
        perform leat_core.free_lanes(now_, array[channel], keys, counts, case when effect.state <= $DELAYED then heads end);
    end if;
end
$$;
