-- Ends the backoff of one page of a queue's failed messages, or of those with a routing key. They keep their attempts and
-- their place. Only failures before failed_before count, so that later pages leave out a message that has failed again.
--
--   retried  how many messages are due now, or would be with dry_run
--   next     the value of after for the next page; null: this was the last page
create function leat_core.retry_now(queue integer, key text, failed_before timestamptz, after bigint, actor text, dry_run boolean default false,
    out retried bigint, out next bigint)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
set lock_timeout = '2s' as $$
declare
    channel leat.channels := leat_core.hold_queue(queue);
    page    record;
    retries bigint[];
    runs    tid[];
    now_    timestamptz;
begin
    retried := 0;
    -- A page is bounded by its messages, which one event lists, and by its range of IDs, in which the log is searched.
    select array_agg(r.first_id) as firsts, array_agg(r.due_at) as dues, array_agg(r.routing_key) as keys, array_agg(r.size) as sizes,
        max(r.first_id) as last
    into page
    from (
        select r.*, sum(r.size) over w as messages, r.first_id - min(r.first_id) over w as distance
        from leat_core.delayed_after_attempt(channel, key, after, 1000) r
        window w as (order by r.first_id)
    ) r
    where r.messages <= 9800 and r.distance <= 500000;
    next := page.last;
    if next is null then
        return;
    end if;
    retries := leat_core.in_backoff(queue, page.firsts, page.dues, failed_before);
    if dry_run then
        select coalesce(sum(case when key is null or r.keys is null then cardinality(r.ids) else cardinality(array_positions(r.keys, key)) end), 0)
        into retried
        from leat.queue_runs r
        where r.channel_id = queue and r.state = $DELAYED and r.first_id > 0 and r.first_id = any (retries);
        return;
    elsif channel.mode = 'fifo' then
        perform from (select distinct u.key from unnest(page.firsts, page.keys) u (id, key) where u.id = any (retries) order by u.key) k
        cross join lateral (
            select from leat.lanes l where l.channel_id = queue and l.routing_key = k.key order by l.turn desc limit 1 for update
        ) l;
    end if;
    runs := array(
        select r.tid
        from (select * from unnest(page.firsts, page.dues, page.sizes) u (id, due, size) where u.id = any (retries) order by u.id) u
        cross join lateral (
            select r.ctid as tid
            from leat.queue_runs r
            where r.channel_id = queue and r.state = $DELAYED and r.first_id > 0 and r.first_id = u.id
              and (r.due_at = u.due and cardinality(r.ids) = u.size) is true
            for update
        ) r);
    if cardinality(runs) < cardinality(retries) then -- another transaction has changed or split a run, so read the page again
        next := after;
    end if;
    if key is not null then
        runs := leat_core.split_off_key(runs, key);
    end if;
    now_ := clock_timestamp();
    retried := (leat_core.move_runs(now_, 'message.altered', queue, actor, runs, now_, data => '{"retry": true}')).size;
end
$$;

-- Returns the first runs after an ID that have had an attempt and are not due yet. With a key, only runs that have it.
create function leat_core.delayed_after_attempt(channel leat.channels, key text, after bigint, most integer)
returns table (first_id bigint, due_at timestamptz, routing_key text, size integer)
language plpgsql as $$ -- runs under its callers' settings
declare
    now_ timestamptz := clock_timestamp();
begin
    if key is null then
        return query
        select r.first_id, r.due_at, r.routing_key, cardinality(r.ids)
        from leat.queue_runs r
        where r.channel_id = channel.id and r.state = $DELAYED and r.first_id > 0 and r.first_id > after
          and (r.deliveries > 0 and r.due_at > now_) is true
        order by r.first_id
        limit most;
        return;
    end if;
    return query
    select r.first_id, r.due_at, r.routing_key, cardinality(r.ids)
    from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
    cross join lateral (
        (select r.*
        from leat.queue_runs r
        where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = (channel.mode <> 'fifo')::integer
          and r.routing_key = key and r.rank = k.rank and r.first_id > after
          and (r.state = $DELAYED and r.deliveries > 0 and r.due_at > now_) is true
        order by r.first_id
        limit most)
        union all
        (select r.*
        from leat.queue_runs r
        where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 1
          and r.routing_key is null and r.rank = k.rank and r.first_id > after
          and (key = any (r.keys) and r.deliveries > 0 and r.due_at > now_) is true
        order by r.routing_key, r.rank, r.first_id
        limit most)
    ) r
    order by r.first_id
    limit most;
end
$$;

-- Returns those of the given messages whose due time was set by a failure before failed_before. A run does not say whether
-- a failed message was snoozed or rescheduled afterwards, so this looks for the event that first gave it its due time.
create function leat_core.in_backoff(queue integer, ids bigint[], dues timestamptz[], failed_before timestamptz) returns bigint[]
language plpgsql stable set plan_cache_mode = force_custom_plan as $$
declare
    nearby    constant integer := 16384; -- an event that is further from its message is in the index events_late
    step      constant integer := 2048;
    due_by_id jsonb := (select jsonb_object_agg(u.id, u.due) from unnest(ids, dues) u (id, due));
    retries   bigint[] := leat_core.late_failures(queue, ids, due_by_id, failed_before);
    undecided bigint[] := array(select unnest(ids) except select unnest(retries) order by 1);
    low       bigint := 0;
    seen      record;
begin
    -- Read the events that follow the other messages in steps, each of which serves all messages before it.
    while undecided <> '{}' loop
        low := greatest(low, undecided[1]);
        select array_agg(i.id) as decided, array_agg(i.id) filter (where e.kind <> 'message.altered' and e.at < failed_before) as failed
        into seen
        from leat.events e
        cross join lateral unnest(e.message_ids) i (id)
        where e.channel_id = queue and e.position >= low and e.position < low + step and e.message_ids is not null
          and e.kind in ('message.retried', 'message.lease_expired', 'message.altered') -- kinds: fails - message.dead_lettered + message.altered
          and (due_by_id ->> i.id::text)::timestamptz = e.due_at;
        retries := retries || seen.failed;
        low := low + step;
        undecided := array(select u.id from unnest(undecided) u (id) where u.id + nearby >= low except select unnest(seen.decided) order by 1);
    end loop;
    return array(select distinct unnest(retries));
end
$$;

-- The part of leat_core.in_backoff for failures long after a publish. It releases each partition's locks, as walk.sql does.
create function leat_core.late_failures(queue integer, ids bigint[], due_by_id jsonb, failed_before timestamptz) returns bigint[]
language plpgsql stable as $$ -- runs under its callers' settings
declare
    part   int8range;
    failed bigint[] := '{}';
begin
    foreach part in array leat_core.parts((select min(u.id) from unnest(ids) u (id)), newest_first => true) loop
        begin
            failed := failed || array(
                select distinct i.id
                from (
                    select w.spread, unnest(range_agg(int8range(u.id - w.spread, u.id + w.spread, '[]'))) as firsts
                    from (values (0), (4096), (1048576)) w (spread)
                    cross join unnest(ids) u (id)
                    group by w.spread
                    union all
                    select -1, int8range(0, upper(part))
                ) w
                cross join lateral (
                    select e.kind, e.at, e.due_at, e.message_ids
                    from leat_core.events_in(lower(part), upper(part)) e
                    where e.channel_id = queue and e.message_ids is not null and leat_core.spread(e.position, e.message_ids, e.message_ranges) = w.spread
                      and e.message_ids[1] >= lower(w.firsts) and e.message_ids[1] < upper(w.firsts)
                    offset 0
                ) e
                cross join lateral unnest(e.message_ids) i (id)
                where e.kind in ('message.retried', 'message.lease_expired') -- kinds: fails - message.dead_lettered
                  and e.at < failed_before and e.due_at > failed_before and (due_by_id ->> i.id::text)::timestamptz = e.due_at);
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        exit when cardinality(failed) >= cardinality(ids);
    end loop;
    return failed;
end
$$;
