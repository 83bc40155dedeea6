-- Decides which messages a replication point receives: those that match its filter and, in a group, belong to the given
-- partition.

-- Returns the partition of a routing key, as partitionOf in package replication does: its 64-bit FNV-1a hash modulo the
-- number of partitions. bigint cannot wrap around, so the hash is kept in two halves. The prime is 2^40 + 435.
create function leat_core.partition_of(key text, partitions integer) returns integer
language plpgsql immutable strict set search_path = '' as $$
declare
    bytes bytea := convert_to(key, 'UTF8');
    high  bigint := 3421674724;
    low   bigint := 2216829733;
begin
    for i in 0 .. length(bytes) - 1 loop
        low := low # get_byte(bytes, i);
        high := (high * 435 + (low << 8) + ((low * 435) >> 32)) & 4294967295;
        low := (low * 435) & 4294967295;
    end loop;
    return (high % partitions * (4294967296 % partitions) + low) % partitions;
end
$$;

-- Reports whether a filter from leat_core.checked_match selects a message, by the rules of leat_core.routes_of.
create function leat_core.selects(rule jsonb, key text, headers jsonb) returns boolean
language plpgsql immutable set search_path = '' as $$
declare
    each_key text;
begin
    if rule ->> 'type' = 'headers' then
        return (rule ->> 'mode' = 'any') = exists (
            select from jsonb_each(rule -> 'headers') p
            where (rule ->> 'mode' = 'any') = case p.value when 'null' then headers ? p.key else headers @> jsonb_build_object(p.key, p.value) end);
    end if;
    foreach each_key in array key || case when headers ? 'amqp-keys' then
        array(select k #>> '{}' from jsonb_path_query(headers, '$."amqp-keys"[*] ? (@.type() == "string")') k) end
    loop
        if (case rule ->> 'type' when 'exact' then each_key = rule ->> 'pattern' else leat_core.topic_matches(rule ->> 'pattern', each_key) end) then
            return true;
        end if;
    end loop;
    return false;
end
$$;

-- Returns the messages that match a filter, examining up to most messages from the offset start. The planner inlines
-- this function.
create function leat_core.matching_messages(channel integer, rule jsonb, start bigint, most integer)
returns table (stream_offset bigint, message_id bigint, routing_key text, at timestamptz, headers jsonb, content_type text, payload bytea, causes jsonb)
language sql stable as $$
    select m.stream_offset, m.message_id, m.routing_key, m.at, h.headers, m.content_type, m.payload, m.causes
    from leat_core.stream_contents(channel, start, most) m
    cross join lateral (select coalesce(m.own_headers, '{}') || coalesce(m.headers, '{}') as headers) h
    where rule is null or leat_core.selects(rule, m.routing_key, h.headers)
$$;

-- Returns the first offset in [low, high) whose message a point's partition has to process, or high if there is none. A
-- pattern further restricts the keys. An erased message has lost its key, so it belongs to no partition of a group.
-- With omit_erased, it does not count for a single partition either. Trimmed messages are unknown, so they are assumed
-- to match.
create function leat_core.first_matching_offset(
    p leat.points, part integer, low bigint, high bigint, pattern text default '', omit_erased boolean default false
) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    page   integer := 8;
    found_ bigint;
begin
    if (p.partitions = 1 and p.match is null and pattern = '' and not omit_erased)
        or low < (select s.first_offset from leat.streams s where s.channel_id = p.channel_id)
    then
        return least(low, high);
    end if;
    while low < high loop
        select min(m.stream_offset) into found_
        from leat_core.matching_messages(p.channel_id, p.match, low, least(page, high - low)::integer) m
        where (p.partitions = 1 or leat_core.partition_of(m.routing_key, p.partitions) = part and not m.headers ? 'leat-erased')
          and not (omit_erased and m.payload is null and m.headers ? 'leat-erased')
          and (pattern = '' or leat_core.topic_matches(pattern, m.routing_key));
        if found_ is not null then
            return found_;
        end if;
        low := low + page;
        page := least(4 * page, 2048);
    end loop;
    return high;
end
$$;

-- Returns the partition of the message at an offset. It is null if the message is erased, trimmed or not yet published.
create function leat_core.partition_at(p leat.points, place bigint) returns integer
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    if p.partitions = 1 then
        return 0;
    end if;
    return (
        select leat_core.partition_of(m.routing_key, p.partitions)
        from leat_core.matching_messages(p.channel_id, null, place, 1) m
        where not m.headers ? 'leat-erased');
end
$$;

-- Returns the lag of a point with a filter, from low to high, and the time of its oldest message. It examines 1,000
-- messages, and counts the rest as if they matched.
create function leat_core.matching_lag(p leat.points, low bigint, high bigint, out lag bigint, out oldest timestamptz)
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    examined integer := least(high - low, 1000);
begin
    select count(*) + high - low - examined, min(m.at) into lag, oldest from leat_core.matching_messages(p.channel_id, p.match, low, examined) m;
    if lag > 0 and oldest is null then
        select e.at into oldest from leat_core.stream_event(p.channel_id, low + examined) e;
    end if;
end
$$;

-- Advances a partition of a replication point from the offset low to the next message that it has to process, but not
-- beyond high, and returns that offset. It never waits for a lock.
create function leat_core.skip_unmatched(p leat.points, part integer, low bigint, high bigint, actor text) returns bigint
language plpgsql set search_path = '' as $$
declare
    next_ bigint := leat_core.first_matching_offset(p, part, low, high);
begin
    if next_ > low and current_setting('transaction_read_only') = 'off' then
        perform from leat_core.commit_points(array[p.channel_id], array[p.name], array[part::smallint], array[next_ - 1], null, null, array[actor],
            generations => array[p.generation]);
    end if;
    return next_;
end
$$;

-- Advances a stream's points past the non-matching messages from low to high, before retention trims them. Otherwise a
-- point without a reader would report them as lost. A floating point loses nothing, and a commit would make it begin.
create function leat_core.skip_unmatched_before_trim(channel integer, low bigint, high bigint) returns void
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    lagging record;
begin
    for lagging in
        select p as point, c.partition, c.next_offset
        from leat.points p
        join leat.point_cursors c on c.channel_id = p.channel_id and c.name = p.name
        where p.channel_id = channel and (p.partitions > 1 or p.match is not null) and c.next_offset >= low and c.next_offset < high
          and not leat_core.is_floating(p)
    loop
        perform leat_core.skip_unmatched(lagging.point, lagging.partition, lagging.next_offset, high, 'leat');
    end loop;
end
$$;

-- Returns the failure policy of a point, with its defaults. Durations are in seconds.
create function leat_core.failure_policy(p leat.points) returns jsonb
language sql stable as $$
    select jsonb_build_object(
        'maxAttempts', coalesce(p.failures -> 'maxAttempts', '5'),
        'parkIn', coalesce(p.failures ->> 'parkIn', ''),
        'holdKeys', leat_core.holds_keys(p),
        'expectedWait', coalesce(p.failures -> 'expectedWait', '0'),
        'retry', '{"strategy": "exponential", "baseDelay": 1, "maxDelay": 30, "jitter": 0.2}' || coalesce(p.failures -> 'retry', '{}'))
$$;

-- Returns the messages that a point is retrying, at most one for each partition, as a JSON array or null. Their errors are
-- only in the log, where erasure finds them.
create function leat_core.point_retries(p leat.points) returns jsonb
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_generic_plan set timezone = 'UTC' as $$
declare
    failure record;
    wanted  jsonb;
    logged  jsonb;
    retries jsonb;
begin
    for failure in
        select c.partition, f."offset", f.attempts
        from leat.point_cursors c
        cross join jsonb_to_record(case when p.partitions = 1 then p.failures else p.failures -> 'partitions' -> c.partition::text end)
            f ("offset" bigint, generation bigint, attempts integer)
        where c.channel_id = p.channel_id and c.name = p.name and f.attempts > 0 and f.generation = p.generation and f."offset" >= c.next_offset
        order by f."offset"
    loop
        wanted := jsonb_build_object('point', p.name, 'outcome', 'retry', 'failures', to_jsonb(failure) - 'partition');
        select e.data into logged -- with ranges instead of equalities, only the index of rare events has this order
        from leat_core.active_events() e
        where e.kind between 'point.altered' and 'point.altered' and e.channel_id between p.channel_id and p.channel_id
          and leat_core.is_rare(e.kind, e.data) and e.data @> wanted
        order by e.kind desc, e.channel_id desc, e.position desc
        limit 1;
        if not found then -- the log has begun a new partition since
            select e.data into logged
            from leat_core.stream_event(p.channel_id, failure."offset") m, leat_core.rare_events('{point.altered}', array[p.channel_id], m.position) e
            where e.data @> wanted
            order by e.position desc
            limit 1;
        end if;
        retries := coalesce(retries, '[]') || (to_jsonb(failure) || jsonb_build_object(
            'messageId', (select m.message_id from leat_core.stream_messages(p.channel_id, failure."offset", 1) m where m.stream_offset = failure."offset"),
            'reason', logged -> 'reason',
            'retryAt', to_timestamp((logged #>> '{failures,retryAt}')::float8)));
    end loop;
    return retries;
end
$$;
