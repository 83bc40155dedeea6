-- These are the classes of advisory locks, in the order in which a transaction takes them. A
-- transaction that has a later lock never waits for an earlier one. It may only try to get the
-- earlier lock.
--
--   class        number of the lock   a transaction takes the lock when it
--   erase        1                    erases messages; shared: reads payloads for the chain or for a
--                                     republish
--   views        1                    fills the queue views, or writes them again
--   publication  1                    makes the publication for streams
--   topology     1                    declares a channel or a relay, changes links or the channels for
--                                     dead letters, or applies a configuration
--   channel      id of the channel    shared: adds messages, or changes dead letters or circuits;
--                                     exclusive: deletes the channel or a link, or erases a dedup id
--   key          append_lock, below   adds messages to a FIFO key or a stream, or changes a circuit
--   filter       id of the queue      claims by routing key from a standard queue, for a broker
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
        else ('no class of locks is named ' || name)::integer
    end
$$;

-- Returns the number of a routing key's append lock, in the class key. A queue has only 1,024
-- numbers, so that no transaction can fill the lock table. If two keys share a number, their
-- publishers wait for each other, which costs only time.
create function leat_core.append_lock(channel integer, routing_key text) returns integer
language sql immutable as $$
    select (mod(channel, 2097152) * 1024) + (hashtext(routing_key) & 1023)
$$;
