-- A queue can have a limit of the messages that wait in it: those that are ready or delayed. Messages in flight and dead letters
-- do not count. sizes.sql keeps the sizes of these queues. Publishes to such a queue wait for each other, so that each knows
-- its size. evict.sql makes room in the queues that do not reject.
--
-- A write first asks, for all of its queues at once, whether everything fits. The rules of the limits apply only to the other
-- queues, which are called tight.

-- Returns the target queues that have a limit and get messages, and by how much each grows. It leaves out the messages that are
-- rejected or dead-lettered on arrival. Bytes count only where they are limited. For copies, payloads is null.
create function leat_core.growth(
    targets leat.channels[], msg_indexes integer[], channels integer[], statuses leat.write_status[], dead boolean[], payloads bytea[], origins bigint[],
    out queues leat.channels[], out messages bigint[], out bytes bigint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    queue    leat.channels;
    arriving integer[];
    i        integer := 1;
begin
    foreach queue in array targets loop
        arriving := null;
        while channels[i] = queue.id loop
            if coalesce(statuses[msg_indexes[i]], 'stored') = 'stored' and dead[i] is not true then
                arriving := arriving || msg_indexes[i];
            end if;
            i := i + 1;
        end loop;
        continue when arriving is null or queue.limit_messages + queue.limit_bytes = 0;
        queues := queues || queue;
        messages := messages || cardinality(arriving)::bigint;
        bytes := bytes || case when queue.limit_bytes = 0 then 0 else leat_core.payload_bytes(arriving, payloads, origins) end;
    end loop;
end
$$;

-- Returns the queues that may lack room for these further messages and bytes, with their present sizes, or null if everything
-- fits. The caller has locked the queues in an earlier statement.
create function leat_core.find_tight(
    queues leat.channels[], more_messages bigint[], more_bytes bigint[], out tight integer[], out messages bigint[], out bytes bigint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    queue leat.channels;
    ids   integer[];
    sizes record;
    n     integer := 0;
begin
    foreach queue in array queues loop
        ids := ids || queue.id;
    end loop;
    sizes := leat_core.merge_sizes(ids);
    foreach queue in array queues loop
        n := n + 1;
        continue when 0 >= greatest(
            leat_core.excess(greatest(sizes.messages[n], 0) + more_messages[n], queue.limit_messages, queue.amqp, 'x-max-length'),
            leat_core.excess(greatest(sizes.bytes[n], 0) + more_bytes[n], queue.limit_bytes, queue.amqp, 'x-max-length-bytes'));
        tight := tight || queue.id;
        messages := messages || sizes.messages[n];
        bytes := bytes || sizes.bytes[n];
    end loop;
end
$$;

-- Decides which publish requests fit into the target queues that have a size limit. A message gets the status
-- queue_full if one of its queues is full, and over_limit if its request alone exceeds the limit. The refusers array
-- names that queue for each message. The caller has locked the queues in an earlier statement.
--
-- If separately is true, a queue rejects only its own copy, and the message is stored if it has another destination.
-- Rejected copies are removed from the route arrays (msg_indexes, channels and keys), unless they are to be
-- dead-lettered. The bounced result lists those by queue id. The tight result is that of leat_core.find_tight.
create function leat_core.check_limits(
    targets leat.channels[], alive boolean, wait boolean, oversized boolean, separately boolean, published_to integer,
    inout msg_indexes integer[], inout channels integer[], inout keys text[], requests integer[], payloads bytea[],
    inout statuses leat.write_status[], out refusers text[], out bounced jsonb, out tight integer[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    growth  record := leat_core.growth(targets, msg_indexes, channels, statuses, null, payloads, null);
    sizes   record;
    queue   leat.channels;
    size    leat.queue_sizes;
    room    bigint;
    refused integer[]; -- messages whose copy this queue rejects, without affecting their other copies
    stopped text[];    -- keys for which this queue has rejected a message, so that later, smaller ones cannot overtake it
    request record;
    status  leat.write_status;
    n       integer;
    done    text;
begin
    if not wait then
        done := set_config('lock_timeout', '100ms', true);
    end if;
    if growth.queues is null then -- all messages are rejected, perhaps because another transaction has the queues locked
        return;
    elsif alive then
        sizes := leat_core.find_tight(growth.queues, growth.messages, growth.bytes);
        tight := sizes.tight;
        if tight is null then
            return;
        end if;
    end if;
    foreach queue in array growth.queues loop
        continue when queue.id <> all (tight);
        if alive and queue.amqp is not null and queue.overflow = 'reject' then
            -- Read the size and the consumers' free capacity in one snapshot, because a claim changes both.
            select sum(s.messages), sum(s.bytes), leat_core.consumer_room(queue) into size.messages, size.bytes, room
            from leat_core.size_rows(queue.id) s;
        elsif alive then
            size.messages := sizes.messages[array_position(tight, queue.id)];
            size.bytes := sizes.bytes[array_position(tight, queue.id)];
            room := 0;
        end if;
        stopped := null;
        for request in
            select array_agg(a.n) as msg_indexes, count(*) as messages, sum(octet_length(payloads[a.n])) as bytes,
                case when count(*) = 1 and queue.limit_bytes > 0 and queue.amqp is null and not separately then min(a.key) end as key
            from (select msg_indexes[i] as n, keys[i] as key from unnest(array_positions(channels, queue.id)) i) a
            where coalesce(statuses[a.n], 'stored') = 'stored'
            group by requests[a.n]
            order by requests[a.n]
        loop
            if not alive then -- queue sizes are unknown until the queue views are rebuilt
                status := 'busy';
            elsif not oversized and (request.messages > nullif(queue.limit_messages, 0) or request.bytes > nullif(queue.limit_bytes, 0)) then
                status := 'over_limit';
            elsif request.key = any (stopped) then
                status := 'queue_full';
            elsif queue.overflow = 'reject' and 0 < greatest(
                leat_core.excess(size.messages + request.messages - room, queue.limit_messages, queue.amqp, 'x-max-length'),
                leat_core.excess(leat_core.bytes_beyond(room, size.messages + request.messages, size.bytes + request.bytes),
                    queue.limit_bytes, queue.amqp, 'x-max-length-bytes'),
                -- Reject a message that exceeds the limit all by itself, even if waiting consumers could take it at
                -- once.
                case when room > 0 then greatest(leat_core.excess(1, queue.limit_messages, queue.amqp, 'x-max-length'),
                    leat_core.excess(request.bytes / request.messages, queue.limit_bytes, queue.amqp, 'x-max-length-bytes')) end)
            then
                status := 'queue_full';
                stopped := stopped || request.key;
            else
                size.messages := size.messages + request.messages;
                size.bytes := size.bytes + request.bytes;
                continue;
            end if;
            if refusers is null then
                refusers := array_fill(null::text, array[cardinality(payloads)]);
                statuses := coalesce(statuses, leat_core.statuses(cardinality(payloads)));
            end if;
            foreach n in array request.msg_indexes loop
                refusers[n] := queue.name;
                if separately and status = 'queue_full' then
                    refused := refused || n;
                else
                    statuses[n] := status;
                end if;
            end loop;
        end loop;
        continue when refused is null;
        if leat_core.amqp_argument(queue.amqp, 'x-overflow') = 'reject-publish-dlx' and queue.mode = 'standard'
            and (queue.dead_letter_to is not null or leat_core.dead_letters_by_key(queue))
            and leat_core.queues_losing_target(array[queue.id]) = '{}'
        then
            bounced := coalesce(bounced, '{}') || jsonb_build_object(queue.id, refused);
        else
            select array_agg(a.n), array_agg(a.channel), array_agg(a.key) into msg_indexes, channels, keys
            from unnest(msg_indexes, channels, keys) a (n, channel, key)
            where a.channel <> queue.id or a.n <> all (refused);
            foreach n in array refused loop
                if queue.id = published_to or (n = any (msg_indexes)) is not true then
                    statuses[n] := 'queue_full';
                end if;
            end loop;
        end if;
        refused := null;
    end loop;
end
$$;

-- Adds the incoming messages, except those dead-lettered on arrival, to the sizes of the target queues that have a
-- limit. If the overflow policy of a tight queue says so, it evicts older messages to make room for published ones. In AMQP
-- queues, it also does so for dead letters forwarded to the queue.
create function leat_core.grow_queues(
    now_ timestamptz, targets leat.channels[], tight integer[], msg_indexes integer[], channels integer[], dead boolean[], payloads bytea[],
    origins bigint[], ids bigint[], cause text, bounced jsonb
) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    growth record := leat_core.growth(targets, msg_indexes, channels, null, dead, payloads, origins);
    done   text := leat_core.add_sizes(growth.queues, growth.messages, growth.bytes);
    queue  leat.channels;
begin
    if tight is null then
        return;
    end if;
    foreach queue in array targets loop
        continue when queue.id <> all (tight) or queue.id <> all (channels);
        if queue.overflow = 'reject' then
            continue when (bounced ? queue.id::text) is not true;
            perform leat_core.dead_letter_refused(queue, now_, (select min(i) from unnest(ids) i), (
                select coalesce(range_agg(int8range(ids[i], ids[i], '[]')), '{}')
                from unnest(array_positions(channels, queue.id)) i
                where bounced -> queue.id::text @> to_jsonb(msg_indexes[i])));
        elsif cause is null then
            perform leat_core.drop_oldest(queue.id, now_, ids[1]);
        elsif cause = 'dead_letter' and queue.amqp is not null then
            -- Merge the size rows only if the append lock is free. Waiting could deadlock, because the caller has
            -- locked rows of leat.queue_runs.
            if leat_core.try_append_lock(leat_core.append_lock(queue.id, '')) then
                perform leat_core.merge_sizes(array[queue.id]);
            end if;
            perform leat_core.drop_oldest(queue.id, now_, ids[1]);
        end if;
    end loop;
end
$$;
