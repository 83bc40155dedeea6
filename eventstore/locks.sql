-- These are the classes of advisory locks, in the order in which a transaction takes them. A
-- transaction that has a later lock never waits for an earlier one. It may only try to get the
-- earlier lock.
--
--   class        number of the lock   a transaction takes the lock when it
--   recall       1                    publishes a page of a recall; shared: begins to plan one
--   erase        1                    erases messages; shared: reads payloads for the chain or for a
--                                     republish
--   views        1                    fills the queue views, or writes them again
--   snapshots    1                    takes or drops view snapshots, or replaces partitions of the log
--   drop         2, the scan lock     replaces partitions of the log; shared, and without waiting: may
--                                     use the log for seconds, to seal or verify it or to end a partition
--   publication  1                    makes the publication for streams
--   topology     1                    declares a channel or a relay, changes links or the channels for
--                                     dead letters, or applies a configuration
--   channel      id of the channel    shared: adds messages, or changes dead letters or circuits;
--                                     exclusive: deletes the channel or a link, or erases a dedup id
--   keys         id of the channel,   shared: takes a lock of the class key; exclusive: would take too
--                modulo 1,024         many of them, and so takes all at once
--   key          append_lock, below   adds messages to a FIFO key or a stream, changes a circuit, or
--                                     cancels the messages of a key
--   filter       id of the queue      claims by routing key from a standard queue, for a broker
--   hours        1                    rolls statistics up into hours, or replaces their generation
--   fence        last position,       appends events; the lock is always shared, so no transaction
--                modulo 2^31          waits for it (leat_core.fence)
--
-- Row locks come after these locks: first a lane, then its runs, then its circuit. There is one
-- exception: the lock on the row of a channel that is altered or deleted comes right after
-- topology.
--
-- No transaction waits for the following locks. A transaction that does not get the lock leaves the
-- work to the holder. The number is 1, except for turn.
--
--   partitions   makes partitions of the log
--   seal         seals the log
--   drop         drops partitions of the log
--   checkpoint   copies the queue views
--   index        changes the key index; only a rebuild waits for it, with no other lock than erase
--   place        moves messages from leat.unplaced into the queue views
--   sizes        corrects the sizes of queues with a limit
--   turn         delivers messages of a routing key, in a queue with key_concurrency; its numbers are
--                those of append_lock
--
-- Returns the number of a class. The planner calls this function once and keeps the number. An
-- unknown name is an error at that moment.
create function leat_core.lock_class(name text) returns integer
language sql immutable as $$
    select 1279607040 + case name
        when 'erase' then 0
        when 'views' then 1
        when 'publication' then 2
        when 'topology' then 3
        when 'channel' then 4
        when 'key' then 5
        when 'fence' then 6
        when 'partitions' then 7
        when 'seal' then 8
        when 'drop' then 9
        when 'checkpoint' then 10
        when 'place' then 11
        when 'sizes' then 12
        when 'turn' then 13
        when 'filter' then 14
        when 'keys' then 15
        when 'snapshots' then 20
        when 'index' then 16
        when 'recall' then 24
        when 'hours' then 25
        else ('no class of locks is named ' || name)::integer
    end
$$;

-- Returns the number of the advisory lock, in lock class "key", that serializes appends to a routing key. A queue has
-- only 1,024 numbers. If two keys share a number, their publishers wait for each other, which costs only time. Take
-- these locks only through the functions in this file.
create function leat_core.append_lock(channel integer, routing_key text) returns integer
language sql immutable as $$
    select (mod(channel, 2097152) * 1024) + (hashtext(routing_key) & 1023)
$$;

-- Returns the number of the channel-wide advisory lock (class "keys") that covers a per-key append lock: the channel ID
-- modulo 1,024.
create function leat_core.covering_lock(append_lock integer) returns integer
language sql immutable as $$
    select (append_lock >> 10) & 1023
$$;

-- Reports whether the transaction may take the wanted number of additional per-key append locks, and if so adds them to
-- its count. The limit is 1,024, which is enough for any one queue. Beyond that it locks whole channels instead, with
-- at most 1,024 further locks. So no transaction can fill PostgreSQL's lock table.
--
-- The count is kept in a transaction-local setting. The planner inlines this function and leat_core.try_append_lock.
create function leat_core.room_for_locks(wanted integer) returns boolean
language sql as $$
    select case when leat_core.counted_locks() + wanted <= 1024
        then set_config('leat.append_locks', (leat_core.counted_locks() + wanted)::text, true) <> ''
        else leat_core.recount_locks(wanted) end
$$;

create function leat_core.counted_locks() returns integer
language sql as $$
    select coalesce(nullif(current_setting('leat.append_locks', true), ''), '0')::integer
$$;

-- The slow path of leat_core.room_for_locks: recounts the locks actually held, because the running count may include
-- the same lock many times.
create function leat_core.recount_locks(wanted integer) returns boolean
language plpgsql as $$
declare
    held integer := leat_core.counted_locks();
begin
    if held > 1024 or wanted > 1024 then
        return false;
    end if;
    select count(*) into held from pg_catalog.pg_locks l
    where l.pid = pg_backend_pid() and l.locktype = 'advisory' and l.classid = leat_core.lock_class('key');
    perform set_config('leat.append_locks', (case
        when held > 768 then 1025 -- near the limit of 1,024 locks, report it as exceeded to avoid frequent recounts
        when held + wanted <= 1024 then held + wanted
        else held end)::text, true);
    return held <= 768 and held + wanted <= 1024;
end
$$;

-- Tries to take a per-key append lock without waiting, and returns whether it succeeded. If room is false, the
-- transaction has too many locks, so it tries the channel-wide lock instead. A caller that takes many locks can compute
-- room once with leat_core.room_for_locks.
create function leat_core.try_append_lock(number integer, room boolean default leat_core.room_for_locks(1)) returns boolean
language sql as $$
    select case
        when not room then pg_try_advisory_xact_lock(leat_core.lock_class('keys'), leat_core.covering_lock(number))
        when pg_try_advisory_xact_lock_shared(leat_core.lock_class('keys'), leat_core.covering_lock(number))
            then pg_try_advisory_xact_lock(leat_core.lock_class('key'), number)
        else false end
$$;

-- Takes per-key append locks by their numbers, which are distinct and sorted. If wait is false, returns those that
-- another transaction holds, or null. The parameter room says whether the transaction can afford that many more locks
-- (leat_core.room_for_locks).
create function leat_core.take_append_locks(locks integer[], wait boolean, room boolean default null, out refused integer[])
language plpgsql as $$
declare
    covering integer[];
    closed   integer[]; -- the channel-level locks that could not be acquired
    lock_id  integer;
begin
    if (cardinality(locks) > 0) is not true then
        return;
    elsif locks[1] >> 10 = locks[cardinality(locks)] >> 10 then
        covering := array[leat_core.covering_lock(locks[1])];
    else
        covering := array(select distinct leat_core.covering_lock(l) from unnest(locks) l order by 1);
    end if;
    room := coalesce(room, leat_core.room_for_locks(cardinality(locks)));
    foreach lock_id in array covering loop
        if not (case
            when wait and room then pg_advisory_xact_lock_shared(leat_core.lock_class('keys'), lock_id)::text = ''
            when wait then pg_advisory_xact_lock(leat_core.lock_class('keys'), lock_id)::text = ''
            when room then pg_try_advisory_xact_lock_shared(leat_core.lock_class('keys'), lock_id)
            else pg_try_advisory_xact_lock(leat_core.lock_class('keys'), lock_id) end)
        then
            closed := closed || lock_id;
        end if;
    end loop;
    if room or closed is not null then
        foreach lock_id in array locks loop
            if not (case
                when leat_core.covering_lock(lock_id) = any (closed) then false
                when not room then true
                when wait then pg_advisory_xact_lock(leat_core.lock_class('key'), lock_id)::text = ''
                else pg_try_advisory_xact_lock(leat_core.lock_class('key'), lock_id) end)
            then
                refused := refused || lock_id;
            end if;
        end loop;
    end if;
end
$$;
