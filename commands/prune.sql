-- A healthy queue is empty most of the time, and an exchange always. So pruning also asks whether a channel is in use.

-- Returns those of the named channels that are in use, with the reason as the predicate of a sentence. waited_on has the
-- channels on which polls and subscriptions wait.
create function leat_core.channels_in_use(names text[], waited_on text[]) returns table (name text, reason text)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
declare
    since     timestamptz := clock_timestamp() - interval '1 hour';
    high      bigint := coalesce(pg_sequence_last_value('leat.position_seq'), 0) + 1;
    low       bigint := leat_core.position_at(since, 1, high);
    published integer[] := leat_core.published_to(array( -- only for the exchanges that have routed nothing, since it costs more
        select c.id from leat.channels c
        where c.name = any (names) and c.deleted_at is null and c.kind = 'exchange' and (leat_core.last_message_at(c, low, high) >= since) is not true
    ), since, low, high);
    channel   leat.channels;
begin
    for channel in select c.* from leat.channels c where c.name = any (names) and c.deleted_at is null loop
        name := channel.name;
        reason := case
            when channel.name = any (waited_on) or exists (select from leat.queue_uses u where u.channel_id = channel.id and u.consumers > 0)
                then 'has a consumer'
            when channel.id = any (published) or leat_core.last_message_at(channel, low, high) >= since
                then 'has had a message in the last hour'
            when channel.kind = 'exchange' and leat_core.is_on_used_route(channel.id, since, low, high)
                then 'is on a route that messages may have taken in the last hour'
        end;
        if reason is not null then
            return next;
        end if;
    end loop;
end
$$;

-- Returns when a stream got its last message, or else the time of the channel's last event in [low, high) that refers to
-- messages. Each message that has left a queue has such an event, and so has each that an exchange has routed after its publish.
create function leat_core.last_message_at(channel leat.channels, low bigint, high bigint) returns timestamptz
language plpgsql stable set plan_cache_mode = force_custom_plan as $$ -- inherits the other settings of its caller
begin
    if channel.kind = 'stream' then
        return (select e.at from leat_core.stream_event(channel.id, 1::bigint << 62) e);
    end if;
    return (select e.at from leat_core.newest_batches(channel.id, low, high, 1) e);
end
$$;

-- Returns a channel's last events in [low, high) that refer to messages. The row comparison is tested in the index
-- events_batches, so the earlier events of a channel that used to be busy are not fetched.
create function leat_core.newest_batches(channel integer, low bigint, high bigint, most integer) returns setof leat.events
language sql stable as $$ -- no SET clause, so that it is inlined
    select * from leat_core.events_in(low, high) e
    where (e.channel_id, e.position) >= (channel, low) and e.channel_id <= channel and e.message_ids is not null
    order by e.channel_id desc, e.position desc
    limit most
$$;

-- Returns those of the exchanges to which a message was published since a moment, whose events are in [low, high), even if no
-- link has matched it. No index has such events. So this reads the log where the statistics say that it has one, and from the
-- position that they have reached. Their lag therefore affects only the cost.
create function leat_core.published_to(exchanges integer[], since timestamptz, low bigint, high bigint, out published integer[])
language plpgsql stable set plan_cache_mode = force_custom_plan as $$ -- inherits the other settings of its caller
declare
    statistics leat.projections := (select p from leat.projections p where p.name = 'statistics' and p.state = 'live');
    counted    record;
    start      bigint;
begin
    if exchanges = '{}' then
        return;
    end if;
    start := greatest(low, statistics.position + 1);
    published := array(
        select distinct e.channel_id from leat.events e
        where e.position >= start and e.position < high and e.kind = 'message.published' and e.channel_id + 0 = any (exchanges) and e.at >= since);
    for counted in
        select m.channel_id, max(m.minute) as minute
        from leat.channel_minutes m
        where m.generation = statistics.generation and m.channel_id = any (exchanges) and m.minute > since - interval '1 minute' and m.published > 0
        group by m.channel_id
    loop
        start := leat_core.position_at(counted.minute, low, high);
        published := published || array(
            select e.channel_id from leat.events e
            where e.position >= start and e.position < high and e.kind = 'message.published' and e.channel_id + 0 = counted.channel_id and e.at >= since
            order by e.position
            limit 1);
    end loop;
end
$$;

-- Reports whether messages may have passed an exchange on their way from another channel, since a moment whose events are in
-- [low, high). The log has only the two ends of a route. So this looks for a copy that came from upstream of the exchange,
-- among the latest events of each channel downstream of it. If the period has more of them than it reads, the answer is yes.
create function leat_core.is_on_used_route(exchange integer, since timestamptz, low bigint, high bigint) returns boolean
language plpgsql stable set plan_cache_mode = force_custom_plan as $$ -- inherits the other settings of its caller
declare
    most    constant integer := 10000;
    sources integer[];
    target  integer;
begin
    sources := array(
        with upstream as (select w.channel_id from leat_core.walk_links(exchange, true) w)
        select u.channel_id
        from (select u.channel_id from upstream u union select s.id from upstream u, leat_core.dead_letter_sources(u.channel_id) s) u
        -- With a join, the planner would call the function for every channel.
        where (select leat_core.last_message_at(c, low, high) from leat.channels c where c.id = u.channel_id) >= since);
    if sources = '{}' then
        return false;
    end if;
    for target in
        select c.id from leat_core.walk_links(exchange) w join leat.channels c on c.id = w.channel_id and c.kind <> 'exchange' order by w.hops
    loop
        if exists (
            select from (
                select (case when e.kind = 'message.copied' then e.data ->> 'from' end)::bigint as routed,
                    row_number() over (order by e.position desc) as n
                from leat_core.newest_batches(target, low, high, most) e
                where e.at >= since
            ) e
            where e.n = most or (select r.channel_id from leat.events r where r.position = e.routed and r.position >= low) = any (sources))
        then
            return true;
        end if;
    end loop;
    return false;
end
$$;
