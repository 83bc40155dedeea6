-- A queue that evicts would lose messages at its next publish if an operator had put it over its limit. So recoveries, returns
-- and corrections give it only what fits. Queues that reject lose nothing, and take all of it.

-- Decides which messages fit into all those of their destinations that evict. Earlier messages come first: once one has not fitted
-- into a queue, no later one does, unless it was too large even for the empty queue. message_ids and channels have an element for
-- each destination of a message, and so has either origins or sizes, which give the size of its payload.
--
-- no_room has the messages that do not fit. It is null if another transaction holds one of the queues. Otherwise the caller holds their
-- append locks, so that no publish takes the room. It has locked runs already, against the lock order, and so waits only briefly.
create function leat_core.check_room(
    message_ids bigint[], channels integer[], origins bigint[], sizes integer[] default null, out no_room int8multirange
)
language plpgsql as $$ -- runs under its callers' settings
declare
    queues        integer[];
    waiting       record;
    free_messages bigint[]; -- by queue; an element is null if the queue has no such limit
    free_bytes    bigint[];
    max_bytes    bigint[];
    refused       bigint[];
    message       record;
    size          integer;
    fits          boolean;
    q             integer;
begin
    queues := array(
        select c.id from leat.channels c where c.id = any (array(select distinct unnest(channels))) and leat_core.evicts(c) order by c.id);
    if queues = '{}' then
        no_room := '{}';
        return;
    elsif leat_core.hold_keys(0, null, null, null, null, queues, false, 500) is not null then
        return;
    end if;
    perform leat_core.fence();
    waiting := leat_core.merge_sizes(queues);
    select array_agg(-leat_core.excess(greatest(w.messages, 0), c.limit_messages, c.amqp, 'x-max-length') order by c.id),
        array_agg(-leat_core.excess(greatest(w.bytes, 0), c.limit_bytes, c.amqp, 'x-max-length-bytes') order by c.id), array_agg(c.limit_bytes order by c.id)
    into free_messages, free_bytes, max_bytes
    from unnest(queues, waiting.messages, waiting.bytes) w (id, messages, bytes)
    join leat.channels c on c.id = w.id;
    for message in
        select d.id, min(d.origin) as origin, min(d.size) as size, array_agg(array_position(queues, d.channel)) as queues
        from unnest(message_ids, channels, origins, sizes) d (id, channel, origin, size)
        where d.channel = any (queues)
        group by d.id
        order by d.id
    loop
        size := message.size;
        foreach q in array message.queues loop
            fits := coalesce(free_messages[q] > 0, true);
            if fits and free_bytes[q] is not null then
                if size is null then -- looked up one by one, because few of the messages may fit
                    size := coalesce((select octet_length(e.payload) from leat_core.event(message.origin) e), 0);
                end if;
                fits := size <= free_bytes[q];
                if not fits and size <= max_bytes[q] then
                    free_messages[q] := 0;
                end if;
            end if;
            exit when not fits;
        end loop;
        if not fits then
            refused := refused || message.id;
            continue;
        end if;
        foreach q in array message.queues loop
            free_messages[q] := free_messages[q] - 1;
            free_bytes[q] := free_bytes[q] - size;
        end loop;
    end loop;
    no_room := leat_core.id_set(refused);
end
$$;

-- Reports whether a channel is a queue that evicts messages when it is full. The planner inlines this function.
create function leat_core.evicts(channel leat.channels) returns boolean
language sql immutable as $$
    select channel.overflow <> 'reject' and channel.limit_messages + channel.limit_bytes > 0
$$;

-- Splits locked runs of dead letters, and returns those that their queue has room for. no_room has the ids of the others, or none if
-- another transaction holds the queue.
create function leat_core.runs_that_fit(channel leat.channels, inout runs tid[], out no_room int8multirange)
language plpgsql as $$ -- runs under its callers' settings
declare
    dead record;
begin
    no_room := '{}';
    if not leat_core.evicts(channel) or runs = '{}' then
        return;
    end if;
    select array_agg(i.id) as ids, array_agg(coalesce(i.origin, i.id)) as origins into dead
    from leat.queue_runs r
    cross join lateral unnest(r.ids, r.origins) i (id, origin)
    where r.ctid = any (runs);
    no_room := leat_core.check_room(dead.ids, array_fill(channel.id, array[cardinality(dead.ids)]), dead.origins);
    runs := leat_core.split_runs(runs, coalesce(leat_core.id_set(dead.ids) - no_room, '{}'));
    no_room := coalesce(no_room, '{}');
end
$$;
