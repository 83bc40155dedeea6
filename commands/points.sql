-- Replication points in the caller's transaction: reads, compare-and-set commits, and changes of the filter and partitions.

-- Looks up a replication point. With single, it rejects a consumer group's point.
create function leat_core.find_point(stream text, point text, single boolean, out found_ leat.points)
language plpgsql stable set search_path = '' as $$
declare
    channel leat.channels := leat_core.live_channel(stream, kind => 'stream');
begin
    select p.* into found_ from leat.points p where p.channel_id = channel.id and p.name = point;
    if not found then
        raise exception 'Stream % has no point %.', stream, point using errcode = 'LE033';
    elsif single and found_.partitions > 1 then
        raise exception 'Point % of stream % belongs to a group, whose members commit by their leases.', point, stream using errcode = 'LE034';
    end if;
end
$$;

-- Returns the first offset that a point with a single partition has not committed.
create function leat_core.point_next(p leat.points) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    -- The newest row version comes first, because an open transaction keeps old ones.
    return (select c.next_offset from leat.point_cursors c where c.channel_id = p.channel_id and c.name = p.name and c.partition = 0 order by 1 desc limit 1);
end
$$;

-- Raises an error if the point has a new generation (after a reset, a skip or a change of its settings) since the reader
-- began, or if another reader has taken over. Null arguments are not checked.
create function leat_core.check_generation(p leat.points, stream text, generation bigint, reader bigint default null) returns void
language plpgsql set search_path = '' as $$
begin
    if generation <> p.generation then
        raise exception 'Point % of stream % was reset or changed after this message was read.', p.name, stream using errcode = 'LE037';
    elsif reader <> p.reader then
        raise exception 'Another consumer has taken over point % of stream %. With singleActive (leat point alter --single-active), a further reader waits instead.',
            p.name, stream using errcode = 'LE035';
    end if;
end
$$;

-- Returns the generation that a point had when this transaction last called leat.read_point
-- for it, or null.
create function leat_core.last_read_generation(p leat.points) returns bigint
language plpgsql stable set search_path = '' as $$
begin
    return (nullif(current_setting('leat.points_read', true), '')::jsonb ->> (p.channel_id || '/' || p.name))::bigint;
end
$$;

-- Moves a cursor that the caller has locked past an offset. Without was_read, the messages that retention has removed
-- count as lost.
create function leat_core.move_cursor(p leat.points, stream text, part integer, last bigint, actor text, was_read boolean default true) returns void
language plpgsql set search_path = '' as $$
declare
    code text;
begin
    select r.code into code
    from leat_core.commit_points(array[p.channel_id], array[p.name], array[part::smallint], array[last], null, null, array[actor],
        generations => array[case when was_read then p.generation end]) r;
    if code is distinct from '' then
        raise exception 'Point % of stream % refused the commit: %.', p.name, stream, code using errcode = 'LE037';
    end if;
end
$$;

-- Commits the offsets from first to last, provided that the point is at first or has no messages to process before it.
-- Returns false if they were all committed already. With a lease, it moves the cursor of the leased partition.
create function leat_core.advance_point(
    stream text, point text, first bigint, last bigint, actor text, epoch bigint default null, part integer default 0, held bigint default null,
    generation bigint default null, reader bigint default null
) returns boolean
language plpgsql set search_path = '' as $$
declare
    p            leat.points := leat_core.find_point(stream, point, held is null);
    stream_start record;
    now_         leat.point_cursors;
begin
    if (first between 0 and last) is not true then
        raise exception 'The first offset must be from 0 to the last one.' using errcode = 'LE003';
    end if;
    stream_start := leat_core.find_start(stream);
    if last >= stream_start.end_offset or epoch <> stream_start.epoch then
        perform leat_core.find_start(stream, 'offset', least(last, stream_start.end_offset) + 1, known_epoch => epoch);
    end if;
    if p.floats_at is not null then
        perform leat_core.begin_point(p, stream, actor, first);
    end if;
    select c.* into now_ from leat.point_cursors c
    where c.channel_id = p.channel_id and c.name = point and c.partition = part
    order by c.next_offset desc -- as in leat_core.point_next
    limit 1
    for update;
    p := leat_core.find_point(stream, point, held is null); -- reread, in case the point was reset during the lock wait
    perform leat_core.check_generation(p, stream, generation);
    if now_.next_offset > last then
        return false; -- already committed; no error even for a replaced reader that retries after a lost response
    elsif reader <> p.reader then
        perform leat_core.check_generation(p, stream, null, reader);
    elsif now_.name is null or held < p.generation or held not between coalesce(now_.first_lease, now_.lease) and now_.lease then
        raise exception 'Point % of stream % no longer has this lease.', point, stream using errcode = 'LE035';
    elsif now_.next_offset <> first and greatest(first, now_.next_offset) <> leat_core.first_matching_offset(
        p, part, least(first, now_.next_offset), greatest(first, now_.next_offset), case when leat_core.is_group(p) then p.key_pattern else '' end,
        omit_erased => now_.next_offset < first) -- a client with a decoder calls no handler for an erased message
    then
        raise exception 'Point % of stream % is at offset %, not %.', point, stream, now_.next_offset, first
            using errcode = 'LE037', detail = stream_start.epoch || ':' || now_.next_offset;
    end if;
    perform leat_core.move_cursor(p, stream, part, last, actor, was_read => coalesce(held, generation, reader) is not null);
    return true;
end
$$;

-- Locks a point and its cursors, and returns the point.
create function leat_core.hold_point(stream text, point text) returns leat.points
language plpgsql set search_path = '' as $$
declare
    channel integer := (leat_core.find_start(stream, hold => true)).channel_id;
begin
    perform from leat.points p where p.channel_id = channel and p.name = point for no key update;
    perform from leat.point_cursors c where c.channel_id = channel and c.name = point order by c.partition for update;
    return leat_core.find_point(stream, point, false);
end
$$;

-- Stores the paused and failures columns of a point that the caller has locked, and returns the event's position. The
-- parameter more is extra data for the event only.
create function leat_core.record_point(p leat.points, actor text, more jsonb default '{}') returns bigint
language plpgsql set search_path = '' as $$
begin
    update leat.points t set paused = p.paused, failures = p.failures where t.channel_id = p.channel_id and t.name = p.name;
    return leat_core.append('point.altered', p.channel_id, actor, null,
        more || jsonb_build_object('point', p.name, 'paused', p.paused, 'failures', p.failures));
end
$$;

-- Starts a new generation of a replication point that the caller has locked. It stores the point's filter and ends its
-- readers' leases, but keeps the committed offsets.
create function leat_core.begin_generation(p leat.points, began bigint) returns void
language sql set search_path = '' as $$
    update leat.points t set generation = began, match = p.match where t.channel_id = p.channel_id and t.name = p.name;
    select leat_core.revoke_leases(p, began);
$$;

-- Changes the number of a point's partitions, and whether it is single-active. Null keeps a setting. A key's partition
-- is its hash modulo that number. So with a multiple of n, all keys of a new partition j come from the partition j % n,
-- and j continues at that one's offset.
create function leat_core.share_point(stream text, point text, wanted bigint, single boolean, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    p     leat.points := leat_core.hold_point(stream, point);
    began bigint;
begin
    wanted := coalesce(wanted, p.partitions);
    single := coalesce(single, p.single_active);
    if wanted not between 1 and 64 then
        raise exception 'partitions must be from 1 to 64' using errcode = 'LE003', column = 'partitions';
    elsif wanted % p.partitions <> 0 then
        raise exception 'Point % of stream % has % partitions, and can only change to a multiple of that. For %, it has to be recreated.',
            point, stream, p.partitions, wanted using errcode = 'LE034', column = 'partitions';
    elsif wanted = p.partitions and single = p.single_active then
        return;
    end if;
    began := leat_core.record_point(p, actor, jsonb_build_object('partitions', wanted, 'singleActive', single, 'positions', (
        select coalesce(jsonb_object_agg(j, c.next_offset - 1), '{}')
        from generate_series(p.partitions, wanted - 1) j
        join leat.point_cursors c on c.channel_id = p.channel_id and c.name = point and c.partition = j % p.partitions)));
    update leat.points t set partitions = wanted, single_active = single, generation = began where t.channel_id = p.channel_id and t.name = point;
    insert into leat.point_cursors (channel_id, name, partition, next_offset, committed_at, owner, leased_until)
    select c.channel_id, c.name, j, c.next_offset, e.at, c.owner, c.leased_until
    from leat_core.event(began) e, generate_series(p.partitions, wanted - 1) j
    join leat.point_cursors c on c.channel_id = p.channel_id and c.name = point and c.partition = j % p.partitions;
    perform leat_core.revoke_leases(p, began);
end
$$;

-- Changes the filter of a point, for all messages that it has not committed.
create function leat_core.set_match(stream text, point text, match jsonb, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    rule      jsonb := leat_core.checked_match(match);
    p         leat.points := leat_core.hold_point(stream, point);
    old_match jsonb := p.match;
begin
    if p.match is distinct from rule then
        p.match := rule;
        perform leat_core.begin_generation(p, leat_core.record_point(p, actor, jsonb_build_object('match', rule, 'previousMatch', old_match)));
    end if;
end
$$;

-- Makes a point that holds keys in a queue, or has an existing one do so. Returns whether the point is new.
create function leat_core.declare_holding(stream text, point text, partitions integer, queue text, actor text) returns boolean
language plpgsql set search_path = '' as $$
declare
    created boolean := (leat_core.declare_point(stream, point, partitions, 'earliest', null, null, null, actor, single => true)).created;
begin
    if not leat_core.holds_keys(leat_core.find_point(stream, point, false)) then
        perform leat_core.set_failure_policy(stream, point, null, queue, null, actor, hold_keys => true);
    end if;
    return created;
end
$$;

create function leat.create_point(stream text, point text, match jsonb default null) returns boolean
language plpgsql security definer set search_path = '' as $$
begin
    if (octet_length(point) between 1 and 255 and point !~ '[[:cntrl:]]|^ | $' and point not in ('.', '..')) is not true then
        raise exception 'point must be a name of 1 to 255 bytes, without control characters or spaces at its ends' using errcode = 'LE003', column = 'point';
    end if;
    return (leat_core.declare_point(stream, point, 1, 'earliest', null, null, null, leat_core.sql_actor(null), match)).created;
end
$$;
comment on function leat.create_point is 'Creates a replication point at the beginning of a stream. Returns false, and changes nothing, if it exists.';

create function leat.read_point(stream text, point text, max integer default 100)
returns table (stream_offset bigint, routing_key text, version bigint, message_id bigint, payload bytea, content_type text, headers jsonb,
    published_at timestamptz, generation bigint, caused_by bigint[])
language plpgsql security definer set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    p         leat.points := leat_core.find_point(stream, point, true);
    start     record;
    page      integer := case when p.match is null then max else greatest(max, 100) end;
    remaining integer := max;
    first     bigint;
    rows_read integer;
begin
    if (max between 1 and 10000) is not true then
        raise exception 'max must be from 1 to 10000' using errcode = 'LE003', column = 'max';
    elsif leat_core.holds_keys(p) then
        raise exception 'Point % of stream % holds the keys of parked messages, which only a subscription can do. '
            'To read it in SQL, turn that off with leat point alter --hold-keys=false.', point, stream using errcode = 'LE034';
    end if;
    if p.floats_at is not null and current_setting('transaction_read_only') = 'off' then
        perform leat_core.begin_point(p, stream, leat_core.sql_actor(null));
        p := leat_core.find_point(stream, point, true);
    end if;
    start := leat_core.find_start(stream, case when p.floats_at is not null and leat_core.is_floating(p) then 'earliest' else 'offset' end,
        leat_core.point_next(p));
    perform set_config('leat.points_read', (coalesce(nullif(current_setting('leat.points_read', true), ''), '{}')::jsonb
        || jsonb_build_object(p.channel_id || '/' || p.name, p.generation))::text, true);
    if p.paused = '' then
        first := leat_core.skip_unmatched(p, 0, start.next_offset, start.end_offset, leat_core.sql_actor(null));
    end if;
    if p.failures @> jsonb_build_object('offset', first, 'generation', p.generation)
        and to_timestamp((p.failures ->> 'retryAt')::float8) > clock_timestamp()
    then
        first := null; -- return no messages until the retry backoff has ended
    end if;
    -- With a filter, a call examines at most 10,000 messages beyond the first match.
    for n in 0 .. case when p.match is null then 0 else 9999 / page end loop
        exit when remaining = 0 or (first + n * page < start.end_offset) is not true;
        return query
        select m.stream_offset, m.routing_key,
            (select k.version from leat.stream_keys k where k.channel_id = p.channel_id and k.stream_offset = m.stream_offset),
            m.message_id, m.payload, coalesce(m.content_type, 'application/json'), m.headers, m.at, p.generation, leat_core.cause_ids(m.causes)
        from leat_core.matching_messages(p.channel_id, p.match, first + n * page, page) m
        order by m.stream_offset
        limit remaining;
        get diagnostics rows_read = row_count;
        remaining := remaining - rows_read;
    end loop;
    perform leat_core.note_read(leat_core.live_channel(stream), case when remaining < max then 'readPoint' end);
end
$$;
comment on function leat.read_point is 'Returns the next messages of a replication point that match its filter, without committing them; none while it is paused or backs off.';

create function leat.commit_point(stream text, point text, first_offset bigint, last_offset bigint, generation bigint default null) returns void
language plpgsql security definer set search_path = '' as $$
begin
    if not leat_core.advance_point(stream, point, first_offset, last_offset, leat_core.sql_actor(null),
        generation => coalesce(generation, leat_core.last_read_generation(leat_core.find_point(stream, point, true))))
    then
        raise exception 'Point % of stream % is past offset % already.', point, stream, last_offset using errcode = 'LE037';
    end if;
end
$$;
comment on function leat.commit_point is 'Commits the offsets from first_offset to last_offset. Raises LE037 unless the point is at first_offset, so the transaction takes effect once.';

create function leat.point_outcome(stream text, point text, stream_offset bigint) returns text
language sql stable strict security definer set search_path = '' as $$
    select leat_core.outcome_at(leat_core.find_point(stream, point, false), stream_offset)
$$;
comment on function leat.point_outcome is 'Returns what a point has done with the message at an offset: pending, committed, parked or skipped.';

create function leat.wait_for_point(stream text, point text, stream_offset bigint, timeout interval default '5s') returns boolean
language plpgsql strict security definer set search_path = '' as $$
declare
    deadline timestamptz := clock_timestamp() + timeout;
    pause    float8 := 0.002;
begin
    while leat.point_outcome(stream, point, stream_offset) = 'pending' loop
        perform leat_core.need_read_committed('Waiting for a point');
        if clock_timestamp() >= deadline then
            return false;
        elsif current_setting('transaction_read_only') = 'off' then
            perform nextval('leat.point_waits');
        end if;
        perform pg_sleep(pause);
        pause := least(2 * pause, 0.05);
    end loop;
    return true;
end
$$;
comment on function leat.wait_for_point is 'Waits until a point has passed an offset, in the partition of that message. Returns false after the timeout.';
