-- Retention rolls the statistics of dropped events up from leat.channel_minutes into leat.channel_hours. It takes whole
-- hours, so each count is in one of the two tables.
--
-- A queue's depth is the number of its waiting messages, and of its dead letters. A minute records only how the depth has
-- changed, so a past depth is the present one minus all later changes. An hour also records the depth at its end, so
-- that a query for an old period need not read what came after it.

-- Reports whether a channel is a queue that deletes itself. There can be any number of those, so they get no hours.
create function leat_core.is_temporary(channel leat.channels) returns boolean
language sql immutable as $$
    select channel.kind = 'queue'
        and (channel.delete_after > '0' or channel.amqp @> '{"exclusive": true}' or channel.amqp @> '{"autoDelete": true}') is true
$$;

-- Returns a queue's depth at a moment according to its hours, or no row if it has none. An hour that has begun counts in full.
create function leat_core.depth_by_hours(channel integer, moment timestamptz) returns table (waiting bigint, dead bigint)
language sql stable as $$
    (select h.waiting_at_end, h.dead_at_end from leat.channel_hours h where h.channel_id = channel and h.hour < moment order by h.hour desc limit 1)
    union all
    (select h.waiting_at_end - h.waiting, h.dead_at_end - h.dead from leat.channel_hours h where h.channel_id = channel order by h.hour limit 1)
    limit 1
$$;

-- Returns the depth that a deleted queue had in the end.
create function leat_core.depth_at_deletion(channel integer, generation integer) returns table (waiting bigint, dead bigint)
language sql stable as $$
    select greatest(sum(d.waiting), 0)::bigint, greatest(sum(d.dead), 0)::bigint
    from (
        (select h.waiting_at_end, h.dead_at_end from leat.channel_hours h where h.channel_id = channel order by h.hour desc limit 1)
        union all
        select m.waiting, m.dead from leat.channel_minutes m where m.generation = depth_at_deletion.generation and m.channel_id = channel
    ) d (waiting, dead)
$$;

-- Returns a queue's depth at a moment according to its later minutes.
create function leat_core.depth_by_minutes(channel leat.channels, generation integer, moment timestamptz, out waiting bigint, out dead bigint)
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
begin
    select coalesce(sum(d.waiting), 0), coalesce(sum(d.dead), 0) into waiting, dead
    from (
        select q.waiting, q.dead from leat.queue_depths q
        where q.generation = depth_by_minutes.generation and q.channel_id = channel.id and channel.deleted_at is null
        union all
        select q.waiting, q.dead from leat_core.depth_at_deletion(channel.id, depth_by_minutes.generation) q where channel.deleted_at is not null
        union all
        select -m.waiting, -m.dead from leat.channel_minutes m
        where m.generation = depth_by_minutes.generation and m.channel_id = channel.id and m.minute >= moment
    ) d;
end
$$;

-- Returns a queue's depth at a moment before its deletion. It reads the minutes only if the hours cannot tell.
create function leat_core.depth_at(channel leat.channels, generation integer, moment timestamptz, out waiting bigint, out dead bigint)
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off as $$
begin
    if moment <= (select b.hourly_until from leat.statistics_bounds b) and not exists ( -- a roll-up may be half done
        select from leat.channel_minutes m where m.generation = depth_at.generation and m.channel_id = channel.id and m.minute < moment)
    then
        select d.waiting, d.dead into waiting, dead from leat_core.depth_by_hours(channel.id, moment) d;
        if found or channel.declared_at >= moment or leat_core.is_temporary(channel) then
            waiting := coalesce(waiting, 0);
            dead := coalesce(dead, 0);
            return;
        end if;
    end if;
    select d.waiting, d.dead into waiting, dead from leat_core.depth_by_minutes(channel, generation, moment) d;
end
$$;

-- Moves the minutes before cut into hours, for some channels that have such minutes.
create function leat_core.move_into_hours(generation integer, channels integer[], cut timestamptz) returns void
language plpgsql set search_path = '' set plan_cache_mode = force_custom_plan set jit = off as $$
begin
    with depths as materialized (
        select c.id, d.waiting, d.dead
        from leat.channels c
        cross join lateral leat_core.depth_by_minutes(c, move_into_hours.generation, cut) d
        where c.id = any (channels)
    ), moved as (
        delete from leat.channel_minutes m
        where m.generation = move_into_hours.generation and m.channel_id = any (channels) and m.minute < cut
        returning date_bin('1 hour', m.minute, timestamptz 'epoch') as hour, m.channel_id, m.published, m.copied, m.delivered, m.acked, m.retried,
            m.lease_expired, m.released, m.dead_lettered, m.recovered, m.expired, m.purged, m.discarded, m.corrected, m.redriven, m.rejected,
            m.waiting, m.dead
    )
    insert into leat.channel_hours as h (channel_id, hour, published, copied, delivered, acked, retried, lease_expired, released, dead_lettered,
        recovered, expired, purged, discarded, corrected, redriven, rejected, waiting, dead, waiting_at_end, dead_at_end)
    select m.channel_id, m.hour, sum(m.published), sum(m.copied), sum(m.delivered), sum(m.acked), sum(m.retried), sum(m.lease_expired),
        sum(m.released), sum(m.dead_lettered), sum(m.recovered), sum(m.expired), sum(m.purged), sum(m.discarded), sum(m.corrected),
        sum(m.redriven), sum(m.rejected), sum(m.waiting), sum(m.dead),
        d.waiting - coalesce(sum(sum(m.waiting)) over later, 0),
        d.dead - coalesce(sum(sum(m.dead)) over later, 0)
    from moved m
    join depths d on d.id = m.channel_id
    group by m.channel_id, m.hour, d.waiting, d.dead
    window later as (partition by m.channel_id order by m.hour desc rows between unbounded preceding and 1 preceding)
    on conflict (channel_id, hour) do update -- the clock was set back into an hour that had been rolled up
    set published = h.published + excluded.published,
        copied = h.copied + excluded.copied,
        delivered = h.delivered + excluded.delivered,
        acked = h.acked + excluded.acked,
        retried = h.retried + excluded.retried,
        lease_expired = h.lease_expired + excluded.lease_expired,
        released = h.released + excluded.released,
        dead_lettered = h.dead_lettered + excluded.dead_lettered,
        recovered = h.recovered + excluded.recovered,
        expired = h.expired + excluded.expired,
        purged = h.purged + excluded.purged,
        discarded = h.discarded + excluded.discarded,
        corrected = h.corrected + excluded.corrected,
        redriven = h.redriven + excluded.redriven,
        rejected = h.rejected + excluded.rejected,
        waiting = h.waiting + excluded.waiting,
        dead = h.dead + excluded.dead,
        waiting_at_end = h.waiting_at_end + excluded.waiting,
        dead_at_end = h.dead_at_end + excluded.dead;
end
$$;

-- Records that the statistics lack counts before a moment.
create function leat_core.lose_statistics(moment timestamptz) returns void
language sql set search_path = '' as $$
    insert into leat.statistics_bounds as b (complete_from) values (moment)
    on conflict (singleton) do update set complete_from = greatest(b.complete_from, excluded.complete_from)
$$;

-- Rolls up about page minutes from before the hour of horizon, which is the time of the log's first event. It finishes
-- each channel that it begins. Returns whether there may be more.
create function leat_core.roll_up_minutes(horizon timestamptz, page integer) returns boolean
language plpgsql set search_path = '' set plan_cache_mode = force_custom_plan set jit = off as $$
declare
    cut  timestamptz := date_bin('1 hour', horizon, timestamptz 'epoch');
    live integer;
    due  record;
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('hours'), 1);
    live := (select p.generation from leat.projections p where p.name = 'statistics' and p.state = 'live');
    -- The dropped events have no statistics if no broker has counted them, or if this release has not dropped them.
    if live is null or not exists (select from leat.statistics_bounds) then
        perform leat_core.lose_statistics(date_trunc('minute', horizon));
    end if;
    select sum(m.minutes) as minutes,
           array_agg(m.channel_id) filter (where not leat_core.is_temporary(c)) as lasting,
           array_agg(m.channel_id) as channels
    into due
    from (
        select x.channel_id, count(*) as minutes
        from (
            select x.channel_id from leat.channel_minutes x
            where x.generation = live and x.channel_id = any (array(select c.id from leat.channels c) || 0) and x.minute < cut
            limit page
        ) x
        group by x.channel_id
    ) m
    left join leat.channels c on c.id = m.channel_id;
    if due.minutes is null then
        return false;
    end if;
    update leat.statistics_bounds b set hourly_until = greatest(b.hourly_until, cut);
    perform leat_core.move_into_hours(live, due.lasting, cut);
    delete from leat.channel_minutes m where m.generation = live and m.channel_id = any (due.channels) and m.minute < cut;
    return due.minutes >= page;
end
$$;

-- Deletes up to page hours that are older than age, and returns whether there may be more. It spares the last hour of a queue that
-- has held messages ever since, because nothing else records their number.
create function leat_core.expire_hours(age interval, page integer) returns boolean
language plpgsql set search_path = '' set plan_cache_mode = force_custom_plan set jit = off as $$
declare
    cut     timestamptz := date_bin('1 hour', clock_timestamp() - age, timestamptz 'epoch');
    removed bigint;
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('hours'), 1);
    delete from leat.channel_hours h
    where h.ctid = any (array(
        select x.ctid
        from leat.channel_hours x
        where x.channel_id = any (array(select c.id from leat.channels c)) and x.hour < cut
          and (x.waiting_at_end + x.dead_at_end = 0
              or x.hour < (select max(l.hour) from leat.channel_hours l where l.channel_id = x.channel_id)
              or (select c.deleted_at < cut from leat.channels c where c.id = x.channel_id))
        limit page));
    get diagnostics removed = row_count;
    if removed > 0 then
        perform leat_core.lose_statistics(least(cut, (select b.hourly_until from leat.statistics_bounds b)));
    end if;
    return removed >= page;
end
$$;

-- Hands the minutes of dropped events over from the generation that a rebuild replaces, old_, to its successor. new_ has seen
-- only those of their events that retention has kept. That includes the minute in which the log begins, unless old_ has not
-- finished it.
create function leat_core.inherit_minutes(old_ integer, new_ integer) returns void
language plpgsql set search_path = '' set plan_cache_mode = force_custom_plan set jit = off as $$
declare
    cut     timestamptz;
    old_end bigint := (select p.position from leat.projections p where p.name = 'statistics' and p.generation = old_);
    new_end bigint := (select p.position from leat.projections p where p.name = 'statistics' and p.generation = new_);
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('hours'), 1);
    cut := (select date_trunc('minute', e.at) + interval '1 minute' from leat.log_begin b, leat_core.next_event(b.first_position) e);
    if cut is null then
        return;
    end if;
    cut := least(cut, (
        select date_trunc('minute', e.at) from leat.events e
        where e.position > old_end and e.position <= new_end and e.channel_id is not null
        order by e.position
        limit 1));
    delete from leat.channel_minutes m where m.generation = new_ and m.minute < cut;
    -- new_ does not know the messages that were in a queue at cut, and whose history retention has dropped since. Let them leave
    -- in its first minute, so that both generations agree on the depth at cut, and thus on all earlier ones.
    update leat.channel_minutes m
    set waiting = m.waiting + d.waiting,
        dead = m.dead + d.dead
    from (
        select x.channel_id,
               min(x.minute) filter (where x.generation = new_) as minute,
               sum(case when x.generation = new_ then x.waiting else -x.waiting end) as waiting,
               sum(case when x.generation = new_ then x.dead else -x.dead end) as dead
        from (
            select q.generation, q.channel_id, null::timestamptz as minute, q.waiting, q.dead from leat.queue_depths q
            union all
            select l.generation, l.channel_id, l.minute, -l.waiting, -l.dead from leat.channel_minutes l where l.minute >= cut
        ) x
        where x.generation in (old_, new_)
        group by x.channel_id
    ) d
    where m.generation = new_ and m.channel_id = d.channel_id and m.minute = d.minute and (d.waiting <> 0 or d.dead <> 0);
    update leat.channel_minutes m set generation = new_ where m.generation = old_ and m.minute < cut;
end
$$;
