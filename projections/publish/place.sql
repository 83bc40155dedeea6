-- Raises LE001 while the queue views are lost or being rebuilt. Functions that read or write leat.queue_runs call this
-- first.
create function leat_core.need_views() returns void
language plpgsql as $$
begin
    if not exists (select from leat.views_alive) then
        raise exception 'The queue views are being rebuilt from the log: try again soon' using errcode = 'LE001',
            hint = 'A running broker rebuilds them.';
    end if;
end
$$;

-- Splits the parcels for standard queues into runs. The runs of a priority never overlap, so the queue keeps the order.
-- The planner inlines this function and the next.
create function leat_core.standard_runs(now_ timestamptz, parcels leat.parcel[])
returns table (channel_id integer, fifo boolean, first_id bigint, state integer, rank integer, routing_key text, keys text[],
    due_at timestamptz, expires_at timestamptz, ids bigint[], origins bigint[], headers jsonb)
language sql immutable as $$
    select p.channel_id, false, p.ids[low], case when p.due_at > now_ then $DELAYED else $READY end, 9 - coalesce(p.priority, 0),
        case when p.run_size = 1 then p.keys[low] else p.routing_key end,
        case when p.run_size > 1 and p.routing_key is null then p.keys[low:low + p.run_size - 1] end,
        case when p.due_at > now_ then p.due_at end, p.expires_at, p.ids[low:low + p.run_size - 1], p.origins[low:low + p.run_size - 1], p.headers
    from (select p.*, generate_series(1, cardinality(p.ids), p.run_size) as low from unnest(parcels) p where p.mode = 'standard') p
$$;

-- Splits the parcels for FIFO queues into rows of leat.queue_runs: one per key of a parcel, with up to 100 messages
-- each.
create function leat_core.fifo_runs(now_ timestamptz, parcels leat.parcel[])
returns table (channel_id integer, fifo boolean, first_id bigint, state integer, rank integer, routing_key text,
    due_at timestamptz, expires_at timestamptz, ids bigint[], origins bigint[], headers jsonb, delivery bigint, cause jsonb, died_at timestamptz)
language sql stable as $$
    select p.channel_id, true, r.ids[1], case when p.death is not null then $DEAD when p.due_at > now_ then $DELAYED else $READY end, 9, r.key collate "default",
        case when p.death is null and p.due_at > now_ then p.due_at end, case when p.death is null then p.expires_at end,
        r.ids, case when p.origins is not null then r.origins end, p.headers,
        p.death, case when p.death is not null then leat_core.held_cause(now_, p.due_at, p.expires_at) end, case when p.death is not null then now_ end
    from unnest(parcels) p
    cross join lateral (
        select m.key, array_agg(m.id) as ids, array_agg(m.origin) as origins
        from (
            select unnest(p.keys) collate "C" as key, (generate_subscripts(p.ids, 1) - 1) / 100 as chunk, unnest(p.ids) as id, unnest(p.origins) as origin
            order by 1, 2, 3
        ) m
        group by m.key, m.chunk
    ) r
    where p.mode = 'fifo'
$$;

-- Adds parcels to their standard queues. While the queue views are lost or being rebuilt, the rows wait in
-- leat.unplaced.
create function leat_core.place_standard(now_ timestamptz, parcels leat.parcel[], alive boolean) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    p leat.parcel := parcels[1];
begin
    if alive and cardinality(parcels) = 1 and p.mode = 'standard' and cardinality(p.ids) <= p.run_size and p.due_at is null then -- fast path: the messages are ready and fit into a single row
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, keys, expires_at, ids, origins, headers)
        values (p.channel_id, false, p.ids[1], $READY, 9 - coalesce(p.priority, 0), p.routing_key, case when p.routing_key is null then p.keys end,
            p.expires_at, p.ids, p.origins, p.headers);
    elsif alive then
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, keys, due_at, expires_at, ids, origins, headers)
        select * from leat_core.standard_runs(now_, parcels);
    else
        insert into leat.unplaced (channel_id, fifo, first_id, state, rank, routing_key, keys, due_at, expires_at, ids, origins, headers)
        select * from leat_core.standard_runs(now_, parcels);
    end if;
end
$$;

-- Adds parcels to their FIFO queues, whose keys the caller has locked. Returns one flag per message id in the arrived
-- array: whether an open circuit dead-lettered it. Returns null if none was dead-lettered.
create function leat_core.place_fifo(now_ timestamptz, parcels leat.parcel[], queues integer[], arrived bigint[], alive boolean, wait boolean)
returns boolean[]
language plpgsql as $$ -- runs under its callers' settings
declare
    seen record;
    dead boolean[];
begin
    select exists (select from leat.circuits c where c.channel_id = any (queues) and c.state <> 'closed') as circuits,
        exists (select from leat.unplaced) as unplaced
    into seen;
    if seen.circuits then
        parcels := leat_core.apply_circuits(now_, parcels);
        dead := array(select a in (select unnest(p.ids) from unnest(parcels) p where p.death is not null) from unnest(arrived) a);
    end if;
    if current_setting('transaction_isolation') <> 'read committed' then -- an old snapshot may miss the row of a FIFO key in leat.lanes
        alive := alive and not exists (select from unnest(parcels) p where p.mode = 'fifo' and p.death is null);
    end if;
    if alive and seen.unplaced then
        -- With wait, the transaction may belong to an SQL caller and stay open for long. Such a transaction must not
        -- move the messages of other publishers out of leat.unplaced.
        if not wait then
            perform leat_core.place_unplaced(leat_core.scope_of(queues));
        end if;
        -- Older messages of the same keys may still wait in leat.unplaced. The new messages then
        -- wait behind them.
        alive := not exists (
            select from leat.unplaced u
            join leat_core.fifo_runs(now_, parcels) r on r.channel_id = u.channel_id and r.routing_key = u.routing_key);
    end if;
    if alive then
        with runs as (
            insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, due_at, expires_at, ids, origins,
                headers, delivery, cause, died_at)
            select * from leat_core.fifo_runs(now_, parcels)
            returning channel_id, routing_key, first_id, state, due_at
        )
        -- The statement leaves the existing rows of FIFO keys alone, so an open publish never locks one.
        insert into leat.lanes (channel_id, routing_key, head_id, state, due_at)
        select distinct on (r.channel_id, r.routing_key) r.*
        from runs r
        where r.state <= $DELAYED and coalesce((
            select l.state from leat.lanes l where l.channel_id = r.channel_id and l.routing_key = r.routing_key order by l.turn desc limit 1), $LANE_GONE) = $LANE_GONE
        order by r.channel_id, r.routing_key, r.first_id;
    else
        insert into leat.unplaced (channel_id, fifo, first_id, state, rank, routing_key, due_at, expires_at, ids, origins,
            headers, delivery, cause, died_at)
        select * from leat_core.fifo_runs(now_, parcels);
    end if;
    return case when true = any (dead) then dead end;
end
$$;

-- Returns the cause of death of a message that arrives at an open circuit.
create function leat_core.held_cause(now_ timestamptz, due timestamptz, expires timestamptz) returns jsonb
language sql stable as $$
    select '{"reason": "circuit_open"}' || coalesce(leat_core.kept_times(now_, due, expires), '{}')
$$;

-- Dead-letters the incoming messages whose circuit is not closed, with one event for each queue and cause. Returns the
-- parcels of FIFO queues, split into the dead messages and the others.
create function leat_core.apply_circuits(now_ timestamptz, parcels leat.parcel[]) returns leat.parcel[]
language plpgsql as $$ -- runs under its callers' settings
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        -- The snapshot of this transaction may show a circuit as open although it has since closed, and dead-lettering
        -- a message then would break the order of its key. Briefly lock the circuit rows, to get a serialization
        -- failure in that case.
        begin
            perform from unnest(parcels) p
            join leat.circuits c on c.channel_id = p.channel_id and c.routing_key = any (p.keys)
            where c.state <> 'closed'
            for key share of c skip locked;
            raise exception 'rolled back, so that nobody waits for this' using errcode = 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
    end if;
    with parts as materialized (
        select p.channel_id, p.due_at, p.expires_at, p.headers, s.*, case when s.dead then leat_core.held_cause(now_, p.due_at, p.expires_at) end as cause
        from unnest(parcels) p
        cross join lateral (
            select c.open is true as dead, array_agg(m.key order by m.id) as keys, array_agg(m.id order by m.id) as ids,
                array_agg(m.origin order by m.id) filter (where m.origin is not null) as origins
            from unnest(p.keys, p.ids, p.origins) m (key, id, origin)
            left join lateral (
                select c.state <> 'closed' as open from leat.circuits c where c.channel_id = p.channel_id and c.routing_key = m.key limit 1
            ) c on true
            group by 1
        ) s
        where p.mode = 'fifo'
    ), died as (
        insert into leat.events (at, kind, channel_id, actor, message_ids, data)
        select now_, 'message.dead_lettered', p.channel_id, 'leat', array_agg(i order by i), p.cause
        from parts p
        cross join lateral unnest(p.ids) i
        where p.dead
        group by p.channel_id, p.cause
        returning position, channel_id, data
    )
    select array_agg(row(p.channel_id, 'fifo', null, null, p.due_at, p.expires_at,
        null, d.position, null, p.headers, null, p.keys, p.ids, p.origins, null)::leat.parcel)
    into parcels
    from parts p
    left join died d on d.channel_id = p.channel_id and d.data = p.cause;
    return parcels;
end
$$;

-- Moves runs from leat.unplaced, where they wait during a rebuild, to the queue views: each run once, and the runs of a
-- key in order. Returns how many runs it has moved. If another transaction holds the append lock of a key, all runs of
-- this key stay until the next call. Only one transaction at a time does this work, and the others leave the work to
-- it. If the delay of a message is over, the next sweep makes the message ready.
create function leat_core.place_unplaced(scope int4multirange default null) returns integer
language plpgsql set search_path = '' as $$
declare
    waiting record;
    held    integer[] := '{}'; -- append locks held by others; the messages of those keys stay in leat.unplaced
    lock    integer;
    placed  integer;
begin
    if not pg_try_advisory_xact_lock(leat_core.lock_class('place'), 1) then
        return 0;
    end if;
    with gone as (
        delete from leat.unplaced u where not u.fifo and leat_core.in_scope(u.channel_id, scope) returning u.*
    ), moved as (
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, due_at, expires_at, ids, origins,
            headers, delivery, cause, died_at, keys, returned)
        select g.channel_id, g.fifo, g.first_id, g.state, g.rank, g.routing_key, g.due_at, g.expires_at, g.ids, g.origins,
            g.headers, g.delivery, g.cause, g.died_at, g.keys, case when g.state = $READY then leat_core.return_position() end
        from gone g
        join leat.channels c on c.id = g.channel_id and c.deleted_at is null
        returning 1
    )
    select count(*) into placed from moved;
    for waiting in
        select u.ctid as tid, u.*, c.id is not null as alive
        from leat.unplaced u
        left join leat.channels c on c.id = u.channel_id and c.deleted_at is null
        where u.fifo and leat_core.in_scope(u.channel_id, scope) -- standard queues were handled above; any newer rows of theirs wait for the next call
        order by u.first_id
        for update of u
    loop
        lock := leat_core.append_lock(waiting.channel_id, waiting.routing_key);
        if lock = any (held) or not leat_core.try_append_lock(lock) then
            held := held || lock;
            continue;
        end if;
        if waiting.alive then
            insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, due_at, expires_at, ids, origins,
                headers, delivery, cause, died_at)
            select waiting.channel_id, true, waiting.first_id, waiting.state, waiting.rank, waiting.routing_key, waiting.due_at,
                waiting.expires_at, waiting.ids, waiting.origins, waiting.headers, waiting.delivery, waiting.cause, waiting.died_at;
            if waiting.state <= $DELAYED then
                perform leat_core.make_lanes(waiting.channel_id, array[waiting.routing_key], waiting.first_id, waiting.state, waiting.due_at);
                -- If the circuit of the key has opened since the publish, flag it so that the sweeper dead-letters
                -- these messages.
                update leat.circuits c set late_arrivals = true
                where c.channel_id = waiting.channel_id and c.routing_key = waiting.routing_key and c.state <> 'closed' and not c.late_arrivals;
            end if;
            placed := placed + 1;
        end if;
        delete from leat.unplaced u where u.ctid = waiting.tid;
    end loop;
    return placed;
end
$$;
