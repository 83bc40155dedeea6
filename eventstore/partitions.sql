-- Creates a table that can become a partition of the log, and returns its qualified name.
create function leat_core.make_event_table(name text) returns text
language plpgsql set search_path = '' as $$
begin
    execute format('create table leat.%I (like leat.events including defaults including indexes)', name);
    execute format('create trigger append_only_truncate before truncate on leat.%I '
        'for each statement execute function leat_core.refuse_change()', name);
    -- As for leat.events_1: no payload may stay in PostgreSQL's statistics.
    execute format('alter table leat.%I alter headers set statistics 0, alter payload set statistics 0', name);
    return format('leat.%I', name);
end
$$;

-- Makes partitions of the log, until they cover the next ahead * size positions. Returns the number
-- of new partitions. No transaction waits for this function: a new table has no other users, and
-- the lock on the log excludes neither readers nor appends. The function waits for no transaction
-- either. If another session holds the lock on the log, the next call makes the partitions. Only the
-- owner may make tables, so the function has the owner's rights.
create function leat_core.make_partitions(size bigint default 8388608, ahead integer default 3) returns integer
language plpgsql security definer set search_path = '' as $$
declare
    next_ bigint; -- the next position of the sequence
    upper bigint;
    ends  bigint;
    part  record;
    made  integer := 0;
begin
    if not pg_try_advisory_xact_lock(leat_core.lock_class('partitions'), 1) then
        return 0;
    end if;
    select s.last_value + 1 into next_ from leat.position_seq s;
    select coalesce(max(p.high), 1) into upper from leat.partitions p;
    if not exists (select from leat.partitions p where next_ >= p.low and next_ < p.high) then
        -- The partition for new events was dropped by hand. Its earlier positions stay a gap.
        select min(p.low) into ends from leat.partitions p where p.low > next_;
    end if;
    if ends is null and upper >= next_ + ahead * size then
        return 0;
    end if;
    lock table only leat.events in share update exclusive mode nowait;
    for part in
        select next_ as low, ends as high where ends is not null
        union all
        select p, p + size from generate_series(upper, next_ + ahead * size - 1, size) p
    loop
        -- The table is attached later, because "create table ... partition of" locks the whole log.
        perform leat_core.make_event_table('events_' || part.low);
        execute format('alter table leat.events attach partition leat.%I for values from (%s) to (%s)',
            'events_' || part.low, part.low, part.high);
        made := made + 1;
    end loop;
    return made;
exception
    when lock_not_available or object_in_use then -- object_in_use: a query of the caller reads the log
        return 0;
end
$$;

-- Ends the partition for new events if its first event is older than age: new events then go to the
-- next partition. Returns whether it has ended one. The positions in between stay a gap. Without
-- this, a log with little traffic would have to keep a partition for years.
--
-- The function draws these positions from the sequence, like any publisher. So the sequence never goes
-- back, whatever other sessions do meanwhile. setval could put it back: other sessions may draw
-- positions after the function has read the sequence. No transaction waits for the function, and it
-- appends no event, so it needs no fence.
create function leat_core.end_partition(age interval) returns boolean
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    last  bigint; -- the last position that was drawn
    upper bigint; -- the end of its partition
    began timestamptz;
begin
    if not pg_try_advisory_xact_lock(leat_core.lock_class('partitions'), 1) then
        return false;
    end if;
    select s.last_value into last from leat.position_seq s;
    select p.high, (select e.at from leat.events e where e.position >= p.low and e.position < p.high order by e.position limit 1)
    into upper, began
    from leat.partitions p
    where last >= p.low and last < p.high - 1;
    if began is null or began > clock_timestamp() - age or not exists (select from leat.partitions p where p.low = upper) then
        return false;
    end if;
    while last < upper - 1 loop
        select max(nextval('leat.position_seq')) into last from generate_series(1, least(upper - 1 - last, 65536));
    end loop;
    return true;
end
$$;

create function leat.make_partitions() returns integer
language sql security definer set search_path = '' as $$
    select leat_core.make_partitions()
$$;
comment on function leat.make_partitions() is 'Makes partitions of the log ahead of time. Brokers call it all the time.';
