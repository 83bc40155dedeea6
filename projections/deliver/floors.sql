-- While a session holds an old snapshot, the indexes keep dead entries for removed messages, and a scan from the front
-- of a queue reads them all. To skip them, scans start at a floor: a stored lower bound for the live entries. A row
-- that later becomes ready below the floor is still found, because its "returned" column is set to the current log
-- position, and readers lower the floor to include such rows. They also lower it when an open transaction that it has
-- passed has ended (eventstore/scan_bounds.sql).

-- Returns the log position to store in the "returned" column when a message batch or FIFO key becomes ready. It first
-- calls leat_core.fence, so that this position counts as still being written until the transaction ends. That keeps a
-- concurrently raised floor from hiding the row.
create function leat_core.return_position() returns bigint
language plpgsql as $$ -- runs under its callers' settings
declare
    done text := leat_core.fence();
begin
    return pg_sequence_last_value('leat.position_seq') + 1;
end
$$;

-- Returns the floor of a queue, which is where its index scans start, or nulls if it has none:
--
--   ids       the lowest id that a ready message can have, per priority (indexed by rank + 1);
--             a FIFO queue has a single bound, for the first messages of its keys
--   delivery  the earliest delivery that can still be in flight
--   returns   the number of rows that have become ready since the floor was stored
--   passed    the transactions that the stored floor has passed
--   fallback  the position to which those of them that have ended lower it
create function leat_core.floor_of(queue integer, out ids bigint[], out delivery bigint, out returns bigint, out passed jsonb, out fallback bigint)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    since          bigint;
    returned_group record;
begin
    select f.ids, f.delivery, f.position, f.passed into ids, delivery, since, passed
    from leat.queue_floors f
    where f.channel_id = queue
    order by f.turn desc
    limit 1;
    if not found then
        return;
    end if;
    fallback := leat_core.fallback_position(passed);
    if fallback is not null then
        since := least(since, fallback);
        delivery := least(delivery, fallback + 1);
        for place in coalesce(array_lower(ids, 1), 1) .. coalesce(array_upper(ids, 1), 0) loop
            ids[place] := least(ids[place], fallback + 1);
        end loop;
    end if;
    returns := 0;
    for returned_group in select b.place, min(b.id) as id, count(*) as rows from leat_core.returned_after(queue, since) b group by b.place loop
        ids[returned_group.place] := least(coalesce(ids[returned_group.place], 0), returned_group.id);
        returns := returns + returned_group.rows;
    end loop;
end
$$;

-- Finds the runs and lanes that became ready after a position, and so may lie below the point where queue scans start.
-- Returns the first message id of each, and its index in the per-priority array of those starting points. The planner
-- inlines this function and the next two.
create function leat_core.returned_after(queue integer, since bigint) returns table (place integer, id bigint)
language sql stable as $$
    select r.rank + 1, r.first_id from leat.queue_runs r where r.channel_id = queue and r.returned > since
    union all
    select 1, l.head_id from leat.lanes l where l.channel_id = queue and l.returned > since
$$;

-- Returns the ready runs of a standard queue in delivery order. from_ids are the lower bounds of the scan, from
-- leat_core.floor_of, or null.
create function leat_core.ready_runs(queue integer, max_priority integer, from_ids bigint[]) returns setof leat.queue_runs
language sql stable as $$
    select r.*
    from generate_series(least(0, 9 - max_priority), 9) k (rank)
    cross join lateral (
        select * from leat.queue_runs r
        where r.channel_id = queue and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id >= coalesce(from_ids[k.rank + 1], 0)
        order by r.first_id
    ) r
$$;

-- Returns the runs that a queue has in flight. from_delivery is the lower bound of the scan, from leat_core.floor_of,
-- or null.
create function leat_core.leased_runs(queue integer, from_delivery bigint) returns setof leat.queue_runs
language sql stable as $$
    select * from leat.queue_runs r where r.channel_id = queue and r.state = $IN_FLIGHT and r.first_id > 0 and r.delivery >= coalesce(from_delivery, 0)
$$;

-- Counts the dead entries that this session has read from an index. Only the difference between two calls in one
-- transaction is meaningful. The planner inlines this function and the next two.
create function leat_core.dead_entries(index regclass) returns bigint
language sql as $$
    select pg_stat_get_xact_tuples_returned(index) - pg_stat_get_xact_tuples_fetched(index)
$$;

create function leat_core.claim_dead_entries() returns bigint
language sql as $$
    select leat_core.dead_entries('leat.runs_ready') + leat_core.dead_entries('leat.runs_key') + leat_core.dead_entries('leat.runs_leased')
        + leat_core.dead_entries('leat.runs_returned') + leat_core.dead_entries('leat.lanes_ready') + leat_core.dead_entries('leat.lanes_returned')
$$;

create function leat_core.sweep_dead_entries() returns bigint
language sql as $$
    select leat_core.dead_entries('leat.runs_due') + leat_core.dead_entries('leat.runs_expires') + leat_core.dead_entries('leat.runs_died')
        + leat_core.dead_entries('leat.lanes_due')
$$;

-- Reports whether a scan from a floor has read so much in vain that the floor should be raised. It takes the result of
-- leat_core.claim_dead_entries before the scan, and the floor's returns. The planner inlines this function.
create function leat_core.floor_is_behind(dead_before bigint, returns bigint) returns boolean
language sql as $$
    select leat_core.claim_dead_entries() - dead_before + coalesce(returns, 0) > 200
$$;

-- Raises a queue's floor to its first live index entries. It never waits: if another transaction is already doing so,
-- it leaves the work to that one.
create function leat_core.raise_floor(channel leat.channels) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    stored        leat.queue_floors;
    current_floor record;
    raised        leat.queue_floors;
    first         bigint;
begin
    if current_setting('transaction_isolation') <> 'read committed' then -- at higher isolation levels, the snapshot may miss events committed since
        return;
    end if;
    select b.upto, b.passed into raised.position, raised.passed from leat_core.scan_bound(channel.id) b;
    current_floor := leat_core.floor_of(channel.id);
    raised.ids := '{}';
    raised.delivery := coalesce((
        select r.delivery from leat_core.leased_runs(channel.id, current_floor.delivery) r where r.delivery <= raised.position order by r.delivery limit 1),
        raised.position + 1);
    if exists (select from leat_core.returned_after(channel.id, raised.position) offset 1000) then
        -- An open transaction is holding back the floor, and over 1,000 rows have become ready since. Every poll would
        -- have to check those to apply the floor, so store it without bounds on the message ids.
        raised.position := 9223372036854775807;
    elsif channel.mode = 'fifo' then
        select l.head_id into first
        from leat.lanes l
        where l.channel_id = channel.id and l.state = $LANE_READY and l.head_id between coalesce(current_floor.ids[1], 0) and raised.position
        order by l.head_id
        limit 1;
        raised.ids[1] := coalesce(first, raised.position + 1);
    else
        for place in least(0, 9 - channel.max_priority) + 1 .. 10 loop
            select r.first_id into first
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $READY and not r.fifo and r.rank = place - 1
              and r.first_id between coalesce(current_floor.ids[place], 0) and raised.position
            order by r.first_id
            limit 1;
            raised.ids[place] := coalesce(first, raised.position + 1);
        end loop;
    end if;

    select f.* into stored from leat.queue_floors f where f.channel_id = channel.id order by f.turn desc limit 1;
    if found then
        if (stored.position, stored.delivery, stored.ids, stored.passed) is not distinct from (raised.position, raised.delivery, raised.ids, raised.passed) then
            return;
        end if;
        delete from leat.queue_floors f
        where f.ctid = (select o.ctid from leat.queue_floors o where o.channel_id = channel.id and o.turn = stored.turn for update skip locked);
        if not found then
            return;
        end if;
    end if;
    insert into leat.queue_floors (channel_id, position, delivery, ids, passed) values (channel.id, raised.position, raised.delivery, raised.ids, raised.passed);
end
$$;
