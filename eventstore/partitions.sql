-- Creates a table that can become a partition of the log, and returns its qualified name.
create function leat_core.make_event_table(name text) returns text
language plpgsql set search_path = '' as $$
begin
    execute format('create table leat.%I (like leat.events including defaults including indexes)', name);
    execute format('create trigger append_only_truncate before truncate on leat.%I '
        'for each statement execute function leat_core.refuse_change()', name);
    -- Disable planner statistics for message content, as on leat.events_1, so that they keep no payload samples.
    execute format('alter table leat.%I alter headers set statistics 0, alter payload set statistics 0', name);
    return format('leat.%I', name);
end
$$;

-- Returns the number of positions for a new partition. It doubles with every 16 partitions that retention has
-- not reached, from 2^23 to 2^31. So a growing log gets few partitions, and each is a small part of it.
create function leat_core.partition_size() returns bigint
language sql stable set search_path = '' as $$
    select 8388608::bigint << least(count(*) / 16, 8)::integer
    from (select c.high from leat.closed_partitions c union all select p.high from leat_core.open_partitions() p) p
    where p.high > coalesce((select b.first_position from leat.log_begin b), 1)
$$;

-- Makes partitions of the log, until they cover the next ahead * size positions. Returns the number
-- of new partitions. No transaction waits for this function: a new table has no other users, and
-- the lock on the log excludes neither readers nor appends. The function waits for no transaction
-- either. If another session holds the lock on the log, the next call makes the partitions. Only the
-- owner may make tables, so the function has the owner's rights.
create function leat_core.make_partitions(size bigint default null, ahead integer default 3) returns integer
language plpgsql security definer set search_path = '' as $$
declare
    next_         bigint; -- the next position of the sequence
    upper         bigint;
    ends          bigint;
    cover_to      bigint; -- the last position to cover
    part          record;
    created_count integer := 0;
begin
    if not pg_try_advisory_xact_lock(leat_core.lock_class('partitions'), 1) then
        return 0;
    end if;
    size := coalesce(size, leat_core.partition_size());
    select s.last_value + 1 into next_ from leat.position_seq s;
    -- If the partition for new events was dropped by hand, its replacement must end where the following partition
    -- begins. The positions already used in the dropped partition stay uncovered.
    select coalesce(max(p.high), (select max(l.high) from leat.partitions l), 1),
        case when not bool_or(next_ >= p.low and next_ < p.high) then min(p.low) filter (where p.low > next_) end,
        -- Keep a spare partition even if the current one, created by a restore, already covers enough positions: an
        -- age-based rollover needs a partition to switch to.
        greatest(next_ + ahead * size - 1, min(p.high) filter (where ahead > 1))
    into upper, ends, cover_to
    from leat_core.open_partitions() p
    where p.high > next_;
    if ends is null and upper > cover_to then
        return 0;
    end if;
    lock table only leat.events in share update exclusive mode nowait;
    for part in
        select next_ as low, ends as high where ends is not null
        union all
        select p, p + size from generate_series(upper, cover_to, size) p
    loop
        -- The table is attached later, because "create table ... partition of" locks the whole log.
        perform leat_core.make_event_table('events_' || part.low);
        execute format('alter table leat.events attach partition leat.%I for values from (%s) to (%s)',
            'events_' || part.low, part.low, part.high);
        created_count := created_count + 1;
    end loop;
    return created_count;
exception
    when lock_not_available or object_in_use then -- object_in_use: the calling session has an open query on the log
        return 0;
end
$$;

-- Identifies the partition that gets the next event, followed by the later ones. An OID alone would repeat if the same
-- backup is restored twice. The function is volatile, so that it sees partitions that the calling statement has made or
-- waited for.
create function leat_core.upcoming_partitions() returns text[]
language plpgsql volatile set search_path = '' as $$
begin
    return array(
        select p.oid || ':' || p.high from leat_core.open_partitions() p, leat.position_seq s where p.high > s.last_value + 1 order by p.low);
end
$$;

-- Makes every session load the list of the log's partitions again (see partition_cache.go), and returns false if
-- maintenance holds the lock on the log for too long. It blocks neither readers nor appends. The commit does not wait for
-- a synchronous standby, which a newly promoted server may not have yet.
create function leat_core.reload_partitions() returns boolean
language plpgsql security definer set search_path = '' set lock_timeout = '1s' as $$
begin
    perform set_config('synchronous_commit', 'local', true);
    alter table only leat.events alter payload set statistics 0; -- changes nothing
    return true;
exception
    when lock_not_available then
        return false;
end
$$;

-- Rolls over to the next partition if the current one's first event is older than age, and returns whether it did. The
-- skipped positions remain a gap. Without this, a log with little traffic would have to keep a partition for years.
-- A first event that lies as far in the future was dated by a clock that was ahead, and ends the partition too.
--
-- It skips them with leat_core.leap. If an open append prevents that, it consumes up to a few million with nextval, like any
-- publisher, which takes seconds but waits for nobody. It appends no event, so it needs no fence.
create function leat_core.end_partition(age interval) returns boolean
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    last  bigint; -- the last position taken from the sequence
    upper bigint; -- the end of the partition that currently receives events
    began timestamptz;
begin
    if not (pg_try_advisory_xact_lock(leat_core.lock_class('partitions'), 1) and pg_try_advisory_xact_lock_shared(leat_core.lock_class('drop'), 2)) then
        return false;
    end if;
    select s.last_value into last from leat.position_seq s;
    select p.high, (select e.at from leat_core.next_event(p.low) e where e.position < p.high)
    into upper, began
    from leat_core.open_partitions() p
    where last >= p.low and last < p.high - 1;
    if began is null or began between clock_timestamp() - age and clock_timestamp() + age
        or not exists (select from leat_core.open_partitions() p where p.low = upper)
    then
        return false;
    elsif leat_core.log_is_unused() then
        return false;
    elsif upper - last > 8388609 then
        return leat_core.leap(upper - 1);
    end if;
    for step in 0..128 loop
        exit when last >= upper - 1;
        if step % 32 = 0 then -- not more often, because a failed leap has delayed publishers
            exit when leat_core.leap(upper - 1);
        end if;
        select max(nextval('leat.position_seq')) into last from generate_series(1, least(upper - 1 - last, 65536));
    end loop;
    return true;
end
$$;

-- Advances the position sequence towards target, and returns whether it got there. This needs a moment without open
-- appends, and new ones wait up to 50 ms for it. One call skips at most 2^29 positions, so that
-- leat_core.settled_position can still order the advisory locks of appends, which hold positions modulo 2^31. Only the
-- owner may alter the sequence.
create function leat_core.leap(target bigint) returns boolean
language plpgsql security definer set search_path = '' set lock_timeout = '50ms' as $$
declare
    last bigint;
begin
    -- This changes nothing, but locks out nextval, so that setval cannot move the sequence back. Any other alteration would
    -- replace the sequence's file under the sessions that are reading it.
    alter sequence leat.position_seq owned by none;
    select s.last_value into last from leat.position_seq s;
    if last < target then
        last := setval('leat.position_seq', least(target, last + 536870912));
    end if;
    return last >= target;
exception
    when lock_not_available then
        return false;
end
$$;

create function leat.make_partitions() returns integer
language sql security definer set search_path = '' as $$
    select leat_core.close_partitions();
    select leat_core.make_partitions();
$$;
comment on function leat.make_partitions() is 'Makes partitions of the log ahead of time, and closes old ones. Brokers call it all the time.';
