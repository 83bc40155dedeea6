-- While a transaction is open, the indexes keep the entries of all rows that have been deleted since it began. Scans skip them
-- by starting at a stored bound, below which no live row can appear. The settled position would be such a bound, but it stands
-- still for as long as that transaction does.
--
-- So a bound may pass an open transaction, whose rows nobody can see yet. It is stored with a JSON object that maps the ID of
-- each passed transaction to the position of its fence. Once one of them has ended, scans fall back to that position, until the
-- bound is raised again.

-- Returns a position up to which the next statement sees all rows, except those of the passed transactions. passed is null
-- unless some transaction is far behind. The calling transaction holds nothing back, because others see its bound only together
-- with its rows. So it must have written the rows for all positions that it has drawn. Only valid under read committed.
--
-- A transaction that has claimed from the queue turns_of under key_concurrency is not passed. Other claims read the bound before
-- they get a key's lock from it, and have to count its deliveries afterwards.
create function leat_core.scan_bound(turns_of integer default null, out upto bigint, out passed jsonb)
language plpgsql as $$ -- runs under its callers' settings
declare
    last   bigint := (select s.last_value from leat.position_seq s); -- read before pg_locks, as in leat_core.settled_position
    recent bigint := pg_snapshot_xmax(pg_current_snapshot())::text;  -- pg_locks has only the lower 32 bits of a transaction ID
begin
    select last - coalesce(max(t.distance) filter (where not p.passable), 0), jsonb_object_agg(t.id, last - t.distance) filter (where p.passable)
    into upto, passed
    from (
        select max(leat_core.fence_distance(l.classid, l.objid, l.objsubid, last)) as distance,
            -- Subtransactions have later IDs.
            min(recent + ((l.transactionid::text::bigint - recent + 2147483648) & 4294967295) - 2147483648) filter (where l.mode = 'ExclusiveLock') as id,
            bool_or(l.classid = leat_core.lock_class('turn') and l.objid::bigint >> 10 = leat_core.append_lock(turns_of, '') >> 10) as has_turn
        from pg_catalog.pg_locks l
        where l.pid is distinct from pg_backend_pid() and (l.locktype = 'transactionid'
            or l.locktype = 'advisory' and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database()))
        group by l.pid, l.virtualtransaction
    ) t
    cross join lateral (select (t.distance > 200 and t.id is not null and t.has_turn is not true) is true as passable) p;
end
$$;

-- Returns the position to which a bound falls back in the caller's snapshot, or null if all passed transactions are still open.
-- An ID that this server has yet to assign comes from a restored dump, and counts as ended.
--
-- So does the caller's own transaction, which sees its rows. Above read committed, however, it cannot see a bound that another
-- has stored since it began. There, the entry is its own work: see leat_core.private_bound.
create function leat_core.fallback_position(passed jsonb) returns bigint
language plpgsql stable strict as $$ -- runs under its callers' settings
declare
    own  xid8 := pg_current_xact_id_if_assigned();
    seen pg_snapshot := pg_current_snapshot();
begin
    return (
        select min(p.fence::bigint)
        from jsonb_each_text(passed) p (id, fence)
        where case
            when p.id::xid8 = own then current_setting('transaction_isolation') = 'read committed'
            else pg_visible_in_snapshot(p.id::xid8, seen) or p.id::xid8 >= greatest(pg_snapshot_xmax(seen), own) end);
end
$$;

-- Above read committed, a transaction cannot tell what others have committed since its snapshot, but it never sees that either.
-- So it may raise a bound for itself, if it passes its own transaction: all others then fall back to the old bound. Takes that
-- bound with its passed transactions, and returns the passed transactions for the new one.
create function leat_core.private_bound(upto bigint, passed jsonb) returns jsonb
language sql as $$
    select jsonb_build_object(pg_current_xact_id(), least(upto, min(p.fence::bigint))) from jsonb_each_text(passed) p (id, fence)
$$;
