-- The commands of a point that holds keys (projections/streams/held_keys.sql), and the rules for its queue. Whatever changes
-- which point holds keys in which queue, or what leads into a queue, has the topology lock.

-- Returns the first setting with which a queue could lose or reorder parked messages, or nulls.
create function leat_core.unfit_to_hold(q leat.channels, out "column" text, out setting text, out must_be text)
language sql stable as $$
    select s.col, s.setting, s.must_be
    from (values
        ('mode', 'mode', 'fifo', q.mode <> 'fifo'),
        ('message_ttl', 'messageTtl', '0s', q.message_ttl > '0'),
        ('limit_messages', 'limit.messages', '0', q.limit_messages > 0),
        ('limit_bytes', 'limit.bytes', '0', q.limit_bytes > 0),
        ('dead_letter_retention', 'deadLetterRetention', '0s', q.dead_letter_retention > '0'),
        ('dead_letter_to', 'deadLetterTo', 'empty', q.dead_letter_to is not null),
        ('delete_after', 'deleteAfter', '0s', q.delete_after > '0'),
        ('circuit', 'circuit.enabled', 'true', not q.circuit),
        ('circuit_threshold', 'circuit.threshold', '1', q.circuit_threshold > 1)
    ) s (col, setting, must_be, unfit)
    where s.unfit
    limit 1
$$;

-- Refuses new settings of a channel in which a point holds keys. That includes a queue that is declared again.
create function leat_core.check_holding_queue(channel leat.channels) returns void
language plpgsql set search_path = '' as $$
declare
    holder text := leat_core.key_holder(channel);
    fault  record;
begin
    if holder is null then
        return;
    end if;
    select f.* into fault from leat_core.unfit_to_hold(channel) f;
    if fault.setting is not null then
        raise exception 'must be %, because % holds keys in this queue. leat point alter --hold-keys=false ends that', fault.must_be, holder
            using errcode = 'LE003', column = fault."column";
    end if;
end
$$;

-- Refuses to send other messages, by a link or as dead letters, to a queue in which a point holds keys.
create function leat_core.refuse_holding_target(target leat.channels, field text) returns void
language plpgsql set search_path = '' as $$
declare
    holder text := leat_core.key_holder(target);
begin
    if holder is not null then
        raise exception 'must not be %, which belongs to %: that holds keys in it', target.name, holder using errcode = 'LE003', column = field;
    end if;
end
$$;

-- Refuses a queue in which a point cannot begin to hold keys.
create function leat_core.check_new_holding(p leat.points, queue leat.channels, field text) returns void
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    cursors bigint[] := array(
        select c.next_offset from leat.point_cursors c where c.channel_id = p.channel_id and c.name = p.name order by c.partition);
    why     text;
begin
    why := coalesce(
        (select 'its ' || f.setting || ' is not ' || f.must_be from leat_core.unfit_to_hold(queue) f),
        (select min(o.title) || ' parks in it too' from leat_core.parking_points(queue.name) o where (o.channel_id, o.name) <> (p.channel_id, p.name)),
        (select 'it takes the dead letters of ' || min(s.name) from leat_core.dead_letter_sources(queue.id) s),
        (select 'a link from ' || min(s.name) || ' leads to it' from leat.links l join leat.channels s on s.id = l.source_id where l.target_id = queue.id),
        (select 'it has a parked copy of offset ' || max(c.stream_offset) || ', which the point has yet to reach'
         from leat_core.parked_copies(p) c
         where c.stream_offset >= leat_core.offset_for_key(cursors, c.routing_key)),
        -- Otherwise a message that is applied, but not committed yet, could be parked and applied again.
        (select 'it has messages while the point has a reader, which has to stop first'
         from leat.point_cursors c, leat_core.lease_end(c.owner, c.leased_until) e
         where c.channel_id = p.channel_id and c.name = p.name and c.owner is distinct from null and e.until > clock_timestamp()
           and exists (select from leat_core.parked_copies(p))
         limit 1));
    if why is not null then
        raise exception 'Point % cannot hold keys in queue %, because %. Change that, or give up the order of keys with holdKeys false (--hold-keys=false).',
            p.name, queue.name, why using errcode = 'LE034', column = field;
    end if;
end
$$;

-- Returns the failures column of a point with a new parking queue or holdKeys, for which null keeps the setting. Another queue
-- brings its own default: a FIFO queue holds keys.
create function leat_core.with_parking(p leat.points, park_in text, hold_keys boolean) returns jsonb
language plpgsql set search_path = '' as $$
declare
    moves boolean := coalesce(park_in <> coalesce(p.failures ->> 'parkIn', ''), false);
    held  boolean := leat_core.holds_keys(p);
    field text := case when moves then 'parkIn' else 'holdKeys' end;
    queue leat.channels;
    holds boolean;
begin
    if moves and held and hold_keys is distinct from false then
        perform leat_core.need_views();
        if leat_core.count_held_keys(p) > 0 then
            raise exception 'Point % holds keys in queue %. Apply their messages first, or let later ones overtake them with holdKeys false (--hold-keys=false).',
                p.name, p.failures ->> 'parkIn' using errcode = 'LE034', column = field;
        end if;
    end if;
    p.failures := p.failures - 'holdKeys' || jsonb_strip_nulls(jsonb_build_object('parkIn', park_in));
    select q.* into queue from leat.channels q where q.id = leat_core.parking_queue(p);
    holds := coalesce(hold_keys, case when moves then queue.mode = 'fifo' else held end, false);
    if holds and (moves or not held) then
        if queue.mode is distinct from 'fifo' then
            raise exception 'holdKeys needs a FIFO queue as parkIn' using errcode = 'LE003', column = 'holdKeys';
        end if;
        perform leat_core.check_new_holding(p, queue, field);
    elsif moves then
        perform leat_core.refuse_holding_target(queue, 'parkIn');
    end if;
    return p.failures || jsonb_strip_nulls(jsonb_build_object('holdKeys', nullif(holds, false)));
end
$$;

-- Refuses a projector's wish to hold keys in a queue if somebody has decided otherwise. Returns whether the queue exists.
create function leat_core.check_holding(stream text, point text, queue text) returns boolean
language plpgsql stable set search_path = '' as $$
declare
    channel  leat.channels := leat_core.live_channel(stream, kind => 'stream');
    p        leat.points;
    q        leat.channels;
    declared jsonb;
    why      text;
begin
    select t.* into p from leat.points t where t.channel_id = channel.id and t.name = point;
    select c.* into q from leat.channels c where c.name = queue and c.deleted_at is null;
    if leat_core.holds_keys(p) and p.failures ->> 'parkIn' = queue then
        return q.id is not null;
    end if;
    select f.settings into declared
    from leat.configuration c, jsonb_array_elements(nullif(c.data #> '{configuration,points}', 'null')) f (settings)
    where f.settings ->> 'stream' = stream and f.settings ->> 'point' = point;
    why := case
        when q.id is not null and q.mode is distinct from 'fifo' then
            'that is no FIFO queue. Name another queue'
        when declared is not null and (declared ->> 'parkIn' is distinct from queue or declared -> 'holdKeys' = 'false') then
            format('the configuration declares the point without that. Give it parkIn: %s and holdKeys: true in the file, and apply that', queue)
        when p.failures ->> 'parkIn' = queue then
            'its holdKeys is off. Turn that on with leat point alter --hold-keys'
        when p.failures ->> 'parkIn' <> '' then
            format('it parks in %s. Name that queue, or change it with leat point alter --park-in', p.failures ->> 'parkIn')
    end;
    if why is not null then
        raise exception 'Point % of stream % cannot hold keys in %, because %.', point, stream, queue, why using errcode = 'LE034', column = 'holdKeysIn';
    end if;
    return q.id is not null;
end
$$;

-- Returns the keys that a point holds, for its reader.
create function leat_core.read_held_keys(stream text, point text) returns text[]
language plpgsql set search_path = '' as $$
begin
    perform leat_core.need_views();
    return array(select leat_core.held_keys(leat_core.parking_queue(leat_core.find_point(stream, point, false))));
end
$$;

-- Parks the next messages of a partition for as long as their keys are held, and moves its cursor past them. The reader vouches
-- that no other message lies between the offset floor and the last of them. Nothing happens unless the cursor has reached floor,
-- and the reader still has the partition.
--
-- passed counts the messages that the cursor is past. free says that the one after them is not held, and released that its key is not.
create function leat_core.park_held(
    stream text, point text, generation bigint, part integer, lease bigint, floor bigint, places bigint[], keys text[], actor text,
    out passed integer, out free boolean, out released boolean
)
language plpgsql set search_path = '' set enable_seqscan = off
set lock_timeout = '500ms' as $$ -- gives way before a deadlock, since it locks the keys in the order of their messages
declare
    reason constant text := 'an earlier message of its key is parked';
    p      leat.points := leat_core.find_point(stream, point, false);
    now_   leat.point_cursors;
    queue  integer;
    last   bigint;
begin
    passed := 0;
    free := false;
    released := false;
    if not exists (select from leat.point_cursors c where c.channel_id = p.channel_id and c.name = point and c.partition = part and c.next_offset >= floor)
        or not pg_try_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1) -- an erasure would miss the copies
    then
        return;
    end if;
    perform leat_core.need_views();
    perform leat_core.find_start(stream, hold => true);
    select t.* into p from leat.points t where t.channel_id = p.channel_id and t.name = point for no key update;
    select c.* into now_ from leat.point_cursors c where c.channel_id = p.channel_id and c.name = point and c.partition = part for update;
    if (p.generation = generation and p.paused = '' and now_.lease = lease and now_.next_offset >= floor) is not true then
        return;
    end if;
    queue := leat_core.parking_queue(p);
    for n in 1 .. cardinality(places) loop
        if places[n] >= now_.next_offset then -- otherwise a response was lost, or an operator has committed it
            if last is null then
                perform leat_core.find_start(stream, 'offset', places[n]); -- checks that retention has left the message
            end if;
            if not leat_core.holds_back(queue, keys[n], places[n])
                or not exists (select from leat_core.stream_messages(p.channel_id, places[n], 1) m where m.routing_key = keys[n]) -- erased
            then
                free := true;
                released := not leat_core.holds_back(queue, keys[n], null);
                exit;
            elsif not leat_core.park(p, stream, places[n], reason, actor, held => true) then
                exit; -- the queue was deleted just now
            end if;
            last := places[n];
            p.failures := p.failures - 'retryAt' - 'report' || jsonb_build_object('offset', last, 'generation', p.generation, 'attempts', 0);
            perform leat_core.record_point(p, actor, jsonb_build_object('reason', reason, 'outcome', 'parked', 'held', true));
        end if;
        passed := n;
    end loop;
    if last is not null then
        perform leat_core.move_cursor(p, stream, part, last, actor);
    end if;
end
$$;
