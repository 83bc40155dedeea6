-- The failure policy of replication points: retries with backoff, and then parking, stopping or skipping.

-- Changes the failure policy. Null keeps a setting, and an empty park_in means to stop. retry has the settings of the
-- backoff that change, with its delays in seconds. As in a queue, a baseDelay that comes alone raises a lower maxDelay.
create function leat_core.set_failure_policy(
    stream text, point text, max_attempts bigint, park_in text, retry jsonb, actor text, hold_keys boolean default null
) returns void
language plpgsql set search_path = '' as $$
declare
    p    leat.points;
    held boolean;
begin
    if park_in is not null or hold_keys is not null then
        perform leat_core.lock_topology();
        perform from leat.channels q -- keeps the queue's settings as they are
        where q.name = coalesce(park_in, (leat_core.find_point(stream, point, false)).failures ->> 'parkIn') and q.deleted_at is null
        for share;
    end if;
    p := leat_core.hold_point(stream, point);
    held := leat_core.holds_keys(p);
    if max_attempts not between 1 and 1000 then
        raise exception 'maxAttempts must be from 1 to 1000' using errcode = 'LE003', column = 'maxAttempts';
    elsif park_in <> '' then
        perform leat_core.live_channel(park_in, 'parkIn', 'queue');
    end if;
    if retry -> 'baseDelay' > leat_core.failure_policy(p) #> '{retry,maxDelay}' then
        retry := jsonb_build_object('maxDelay', retry -> 'baseDelay') || retry;
    end if;
    p.failures := leat_core.with_parking(p, park_in, hold_keys) || jsonb_strip_nulls(jsonb_build_object('maxAttempts', max_attempts,
        'retry', coalesce(p.failures -> 'retry', '{}') || retry));
    if leat_core.holds_keys(p) <> held or held and park_in <> (leat_core.find_point(stream, point, false)).failures ->> 'parkIn' then
        perform leat_core.renew_point(p, actor);
    else
        perform leat_core.record_point(p, actor);
    end if;
end
$$;

-- Does the same as leat_core.record_point, and begins a new generation, in which the failed attempts so far still count. The
-- event has to name that generation in them, so its number is not the event's position.
create function leat_core.renew_point(p leat.points, actor text, more jsonb default '{}') returns void
language plpgsql set search_path = '' as $$
declare
    former jsonb := jsonb_build_object('generation', p.generation);
    began  jsonb;
begin
    perform leat_core.fence();
    began := jsonb_build_object('generation', nextval('leat.position_seq'));
    p.failures := p.failures || case when p.failures @> former then began else '{}' end || jsonb_strip_nulls(jsonb_build_object('partitions', (
        select jsonb_object_agg(f.key, f.value || case when f.value @> former then began else '{}' end) from jsonb_each(p.failures -> 'partitions') f)));
    perform leat_core.record_point(p, actor, more || began);
    perform leat_core.begin_generation(p, (began ->> 'generation')::bigint);
end
$$;

-- Changes how long messages may wait for a point before the alerts report it. 0 removes the setting. It is stored with the
-- failure policy, and likewise starts no new generation.
create function leat_core.set_expected_wait(stream text, point text, seconds float8, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    p      leat.points := leat_core.hold_point(stream, point);
    wanted jsonb := jsonb_set_lax(p.failures, '{expectedWait}', to_jsonb(nullif(seconds, 0)), true, 'delete_key');
begin
    if wanted <> p.failures then
        p.failures := wanted;
        perform leat_core.record_point(p, actor);
    end if;
end
$$;

-- Returns the delay after a failed attempt, as leat_core.fail_runs computes it for queues.
create function leat_core.point_backoff(p leat.points, attempts integer) returns interval
language sql set search_path = '' as $$
    select make_interval(secs => (1 - r.jitter * random())
        * least(r."maxDelay", r."baseDelay" * case when r.strategy = 'fixed' then 1 else power(2, least(attempts, 40) - 1) end))
    from jsonb_to_record(leat_core.failure_policy(p) -> 'retry') r (strategy text, "baseDelay" float8, "maxDelay" float8, jitter float8)
$$;

-- Copies a stream message into the queue where a replication point parks the messages that it gives up on. Returns
-- false if there is no such queue. held says that the message has not failed itself.
create function leat_core.park(p leat.points, stream text, place bigint, reason text, actor text, held boolean default false) returns boolean
language plpgsql set search_path = '' as $$
begin
    return (
        select count(*) > 0
        from leat_core.write_copies(array(
            select row(1, 1, q.id, q.mode, null, null, p.channel_id, m.message_id, m.origin_id, null, null, null, m.routing_key, null, null, actor,
                coalesce(m.headers, '{}') || jsonb_build_object('leat-parked', jsonb_strip_nulls(
                    jsonb_build_object('stream', stream, 'point', p.name, 'offset', place, 'reason', reason, 'held', nullif(held, false),
                        'messageId', m.message_id, 'publishedAt', to_char(m.at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
                        'version', (select k.version from leat.stream_keys k where k.channel_id = p.channel_id and k.stream_offset = place)))))::leat.arrival
            from leat.channels q, leat_core.stream_messages(p.channel_id, place, 1) m
            where q.id = leat_core.parking_queue(p)), 'dead_letter', true) a
        where a.status = 'stored');
end
$$;

-- Returns the partition cursor of a replication point whose next message is at the given offset (place), or raises
-- LE037. The caller must have locked the point. For a group member, the parameters part and held are its partition and
-- lease. Without them, the message's routing key determines the partition.
create function leat_core.cursor_at(p leat.points, stream text, place bigint, part integer, held bigint) returns leat.point_cursors
language plpgsql set search_path = '' as $$
declare
    own_partition integer := coalesce(case when held is not null then part end, leat_core.partition_at(p, place));
    now_          leat.point_cursors;
    start         record;
begin
    perform leat_core.check_generation(p, stream, case when held < p.generation then held end);
    select c.* into now_ -- an erased message has no known partition, so take the cursor nearest to its offset
    from leat.point_cursors c
    where c.channel_id = p.channel_id and c.name = p.name and c.partition = coalesce(own_partition, c.partition)
    order by c.next_offset > place, c.next_offset desc
    limit 1;
    -- A lease that may commit must also be able to fail: after this refusal, clients count the message as handled.
    if not found or held not between coalesce(now_.first_lease, now_.lease) and now_.lease then
        raise exception 'Point % of stream % no longer has this lease.', p.name, stream using errcode = 'LE035';
    end if;
    start := leat_core.find_start(stream, 'offset', now_.next_offset);
    if (place >= now_.next_offset and leat_core.first_matching_offset(p, now_.partition, now_.next_offset, least(place, start.end_offset),
        case when leat_core.is_group(p) then p.key_pattern else '' end, omit_erased => true) = place) is not true
    then
        raise exception 'Point % of stream % is at offset %, not %: only its next message can fail or be skipped.%', p.name, stream, now_.next_offset, place,
            case when place > now_.next_offset and held is null then
                ' If a later message kills a projector''s process, run the projector with batches of one until the point has reached that message.'
            else '' end
            using errcode = 'LE037', detail = start.epoch || ':' || now_.next_offset;
    end if;
    perform leat_core.find_start(stream, 'offset', place + 1); -- checks that the message exists
    return now_;
end
$$;

-- Counts a failed attempt at the next message of a point or partition, and applies the policy. The outcome is retry,
-- after the delay, or stopped or parked. A repeated report is not counted again.
--
-- holds says that the point now holds the message's key. The reader may have later messages of that key, so a new generation begins.
-- So it does after the outcome tried: a new reader's try at a stopped point has failed (replication/tries.go), and it has to wait.
create function leat_core.count_failure(
    stream text, point text, place bigint, reason text, actor text, generation bigint default null, part integer default 0, held bigint default null,
    reader bigint default null, report bigint default null, out outcome text, out delay interval, out holds boolean
)
language plpgsql set search_path = '' as $$
declare
    p            leat.points := leat_core.hold_point(stream, point);
    failure      jsonb := jsonb_build_object('offset', place, 'generation', p.generation);
    old_failures jsonb;
    attempts     integer;
    summary      text;
    key          text := '';
    most_held    constant integer := 1000; -- if so many keys fail, the handler is at fault
    is_full      boolean := false;
begin
    holds := false;
    perform leat_core.check_generation(p, stream, generation, reader);
    perform leat_core.begin_point(p, stream, actor, place);
    part := (leat_core.cursor_at(p, stream, place, part, held)).partition;
    old_failures := case when p.partitions = 1 then p.failures else p.failures -> 'partitions' -> part::text end;
    attempts := 1 + case when old_failures @> failure then (old_failures ->> 'attempts')::integer else 0 end;
    reason := left(coalesce(reason, ''), 1000);
    summary := regexp_replace(left(reason, 180), '[[:cntrl:]]+', ' ', 'g');
    if leat_core.holds_keys(p) and attempts >= (leat_core.failure_policy(p) ->> 'maxAttempts')::integer then
        key := coalesce((select m.routing_key from leat_core.stream_messages(p.channel_id, place, 1) m), '');
        is_full := key <> '' and leat_core.count_held_keys(p) >= most_held;
    end if;
    if report is not null and p.failures -> 'try' = to_jsonb(p.generation) and p.paused like format('offset %s failed%%', place) then
        outcome := 'tried';
        p.paused := split_part(p.paused, ':', 1) || ': ' || summary;
        p.failures := p.failures - 'try' || failure;
        perform leat_core.renew_point(p, actor, jsonb_build_object('reason', reason, 'outcome', 'stopped'));
        return;
    elsif p.paused <> '' then
        outcome := 'stopped';
        return;
    elsif attempts > 1 and (old_failures ->> 'report')::bigint = report then
        outcome := 'retry';
        delay := leat_core.point_backoff(p, attempts - 1);
        return;
    elsif attempts < (leat_core.failure_policy(p) ->> 'maxAttempts')::integer then
        outcome := 'retry';
        delay := leat_core.point_backoff(p, attempts);
    elsif (case when not is_full then leat_core.park(p, stream, place, reason, actor) end) then
        outcome := 'parked';
        holds := key <> '';
        perform leat_core.move_cursor(p, stream, part, place, actor);
    else
        outcome := 'stopped';
        p.paused := format('offset %s failed%s: %s', place,
            case when is_full then format(', and %s keys are held', most_held) when p.failures ->> 'parkIn' <> '' then ', and the parking queue is gone' end,
            summary);
    end if;
    failure := failure || jsonb_strip_nulls(jsonb_build_object('attempts', case outcome when 'retry' then attempts else 0 end, 'report', report));
    p.failures := p.failures - 'retryAt' - 'report' - 'try' || failure || jsonb_strip_nulls(jsonb_build_object(
        'retryAt', extract(epoch from clock_timestamp() + delay),
        'partitions', case when p.partitions > 1 then coalesce(p.failures -> 'partitions', '{}') || jsonb_build_object(part, failure) end));
    if holds then
        perform leat_core.renew_point(p, actor, jsonb_build_object('reason', reason, 'outcome', outcome));
    else
        perform leat_core.record_point(p, actor, jsonb_build_object('reason', reason, 'outcome', outcome));
    end if;
end
$$;

-- Moves a point past its next message, by an operator's decision, and resumes the point if it has stopped at that
-- message. Its readers may have the message already, so they have to connect again.
create function leat_core.skip_message(stream text, point text, place bigint, reason text, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    p leat.points := leat_core.hold_point(stream, point);
begin
    perform leat_core.begin_point(p, stream, actor, place);
    perform leat_core.move_cursor(p, stream, (leat_core.cursor_at(p, stream, place, null, null)).partition, place, actor);
    if p.paused like format('offset %s failed%%', place) then
        p.paused := '';
    end if;
    p.failures := p.failures - 'retryAt' || jsonb_build_object('offset', place, 'generation', p.generation, 'attempts', 0);
    perform leat_core.begin_generation(p,
        leat_core.record_point(p, actor, jsonb_build_object('reason', left(coalesce(reason, ''), 1000), 'outcome', 'skipped')));
end
$$;

create function leat.fail_point(stream text, point text, stream_offset bigint, reason text, generation bigint default null) returns text
language sql security definer set search_path = '' as $$
    select f.outcome
    from leat_core.count_failure(stream, point, stream_offset, reason, leat_core.sql_actor(null),
        coalesce(generation, leat_core.last_read_generation(leat_core.find_point(stream, point, false)))) f
$$;
comment on function leat.fail_point is 'Counts a failed attempt at the next message of a point. Returns retry, or what the failure policy did: stopped or parked.';

create function leat.skip_point(stream text, point text, stream_offset bigint, reason text default null) returns void
language sql security definer set search_path = '' as $$
    select leat_core.skip_message(stream, point, stream_offset, reason, leat_core.sql_actor(null))
$$;
comment on function leat.skip_point is 'Moves a point past its next message, logs the decision, and resumes the point if it has stopped at that message.';
