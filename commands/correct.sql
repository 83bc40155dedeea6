-- Replaces a dead letter with a corrected message. This is like a redrive, but a copy cannot have its own payload. So
-- the correction is published, and the events refer to each other: its message.published has the fields corrects and
-- correctedOrigin, and the dead letter's message.redriven has the field correction. Null arguments keep the dead
-- letter's values. Its causes are kept too, and so is the mark of a recall, which the caller can neither set nor remove.
--
--   id             the correction's id; null if the queue has no such dead letter
--   routed         false if no link of the target matches, and the caller has to roll back
--   dead_lettered  it was dead-lettered at once, because its key's circuit is not closed
--   admitted       it bypassed the open circuit of the dead letter's key, because no earlier message of the key is behind it
--
-- In another channel, the key and headers that it keeps are those that a redrive would give it. A queue that evicts must have room for it.
--
-- The dead letter is locked before the keys and streams of the publish, against the usual lock order. So the caller
-- sets a lock_timeout, and retries.
create function leat_core.correct_dead(
    queue        integer,
    message_id   bigint,
    target       text,
    routing_key  text,
    payload      bytea,
    content_type text,
    headers      jsonb,
    ttl          interval,
    actor        text,
    out id            bigint,
    out routed        boolean,
    out dead_lettered boolean,
    out admitted      boolean
)
language plpgsql
set search_path = ''
set enable_seqscan = off
set enable_bitmapscan = off as $$
#variable_conflict use_variable
declare
    channel leat.channels := leat_core.hold_queue(queue);
    entry   leat.channels := leat_core.live_channel(target, 'to');
    dead    record;
    origin  record;
    old     jsonb; -- the dead letter's headers
    due     timestamptz; -- the correction of a held message keeps its delay
    moved   record;
    reach   record;
    no_room int8multirange;
    w       leat.written;
begin
    select r.ctid as tid, r.routing_key, r.headers, (9 - r.rank)::smallint as priority,
        r::leat.queue_runs as run,
        coalesce(r.origins[array_position(r.ids, message_id)], message_id) as origin
    into dead
    from leat.queue_runs r
    where r.channel_id = queue and r.state = $DEAD and r.first_id <= message_id and message_id = any (r.ids)
    order by r.first_id desc
    limit 1
    for update nowait;
    if not found then
        select null, false, false, false into id, routed, dead_lettered, admitted;
        return;
    end if;
    select e.payload, e.content_type, e.headers, e.data -> 'causedBy' as causes into strict origin from leat_core.event(dead.origin) e;
    moved := leat_core.restore_messages(channel, entry, array[dead.tid], array[message_id], array(
        select f.parent from leat_core.forwards_to_undo(queue, array[message_id], target, false) f where entry.id <> queue and f.step = f.depth));
    old := coalesce(origin.headers, '{}') || coalesce(case when entry.id = queue then dead.headers else moved.headers[1] end, '{}');
    if routing_key is not null then
        old := old - 'leat-moved-to'; -- it would hide the new key from AMQP consumers
    end if;
    routing_key := coalesce(routing_key, moved.keys[1]);
    headers := coalesce(headers, old) - 'leat-recall' - 'leat-moved-to'
        || jsonb_strip_nulls(jsonb_build_object('leat-recall', old -> 'leat-recall', 'leat-moved-to', old -> 'leat-moved-to'));
    payload := coalesce(payload, origin.payload);
    reach := leat_core.destinations_of(entry, entry.id <> queue, array[routing_key], array[headers], null);
    select leat_core.check_room(array_agg(message_id), array_agg(d.channel), null, array_agg(octet_length(payload))) into no_room
    from unnest(reach.channels) d (channel);
    if no_room is null then
        raise exception 'Another transaction holds the queue.' using errcode = 'lock_not_available';
    elsif no_room <> '{}' then
        raise exception 'There is no room for the correction in %, or in a queue that is linked to it, so the dead letter stays.', to_json(entry.name)
            using errcode = 'LE092';
    end if;
    if entry.id = queue and (dead.run).cause ->> 'reason' = 'circuit_open' then
        due := leat_core.times_of(dead.run, (
            select c.inferred or c.skipped_until is null from leat.circuits c
            where c.channel_id = queue and c.routing_key = dead.routing_key and c.state <> 'closed')) ->> 'dueAt';
        due := case when due > clock_timestamp() then due end;
    end if;
    w := leat_core.write_messages(entry.id, true, array[routing_key], array[payload], array[actor], array[headers],
        array[coalesce(content_type, origin.content_type)],
        case when dead.priority > 0 and (entry.kind = 'exchange' or entry.mode = 'standard') then array[dead.priority] end,
        due_ats => case when due is not null then array[due] end,
        expires_ats => case when due + ttl is not null then array[due + ttl] end,
        ttls => case when due is null and ttl is not null then array[ttl] end,
        -- When correcting into the same queue, skip its links, which have already copied the original.
        channels => case when entry.id = queue then '{}'::integer[] end,
        extras => array[jsonb_strip_nulls(jsonb_build_object('corrects', message_id, 'correctedOrigin', dead.origin, 'causedBy', origin.causes))]);
    id := (leat_core.confirm(w, target, actor))[1];
    routed := entry.kind <> 'exchange' or coalesce(cardinality(w.copies || w.channels::bigint[]), 0) > 0;
    dead_lettered := coalesce(true = any (w.dead), false);
    admitted := dead_lettered and entry.id = queue and routing_key = dead.routing_key;
    if channel.mode = 'fifo' and entry.id = queue and routing_key = dead.routing_key then
        perform leat_core.place_correction(channel, routing_key, id, message_id);
    end if;
    perform leat_core.move_runs(clock_timestamp(), 'message.redriven', queue, actor,
        leat_core.split_runs(array[dead.tid], int8multirange(int8range(message_id, message_id, '[]'))),
        data => jsonb_build_object('to', entry.name, 'correction', id));
    if admitted then
        admitted := leat_core.is_next_in_order(leat_core.circuit_of(queue, routing_key), id);
    end if;
    if admitted then
        if (leat_core.settle_dead_ids(queue, 'message.recovered', array[id], ttl, actor)).statuses <> '{0}' then
            raise exception 'Another transaction holds the routing key.' using errcode = 'lock_not_available';
        end if;
        dead_lettered := false;
    end if;
end
$$;
