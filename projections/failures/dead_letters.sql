-- These functions settle many dead letters at once, in one of three ways:
--
-- - message.recovered: the messages go back to the queue where they died. They keep their ids, so
--   they come before newer messages of their key.
-- - message.redriven: the messages go to another channel, as new messages with the same origins.
-- - message.purged: the messages are removed.
--
-- The functions skip messages that other transactions hold, and never wait for them. They wait briefly for a queue that evicts (room.sql).

-- Settles one page of the dead letters that a filter chooses. Unless the messages are purged, the
-- function skips keys whose circuit is not closed, but a redrive with past_circuits takes them.
-- It recovers the chosen dead letters of a FIFO key together, even beyond the page. A message
-- that has no route into the target stays dead.
--
--   done          how many messages were settled
--   circuit_open  how many messages are behind a circuit that is not closed
--   queue_full    how many messages a queue that evicts has no room for
--   kept          how many messages would reach a queue that has kept them (leat_core.redrive_runs)
--   busy          how many messages other transactions hold
--   remaining     how many messages of the page are still dead
--   next          the value of after for the next page; null: this was the last page
--
-- A recovered message may die again. To keep it out of later pages, the filter needs died_before.
create function leat_core.settle_dead(
    queue  integer,
    kind   leat.event_kind,
    filter leat.dead_filter,
    after  bigint,
    ttl    interval,
    actor  text,
    page   integer,
    target text default null, -- where redriven messages go
    past_circuits boolean default false, -- only for a redrive
    out done         bigint,
    out circuit_open bigint,
    out queue_full   bigint,
    out kept         bigint,
    out busy         bigint,
    out remaining    bigint,
    out next         bigint
)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan -- a custom plan might choose an index that does not return the rows in order
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    channel    leat.channels := leat_core.hold_queue(queue);
    now_       timestamptz := clock_timestamp();
    passes     boolean := kind = 'message.purged' or past_circuits;
    upto       bigint;
    held       text[]; -- FIFO keys being recovered, which this function has locked in leat.lanes
    runs       tid[];
    sent       int8multirange;
    no_room    int8multirange;
    barred     int8multirange;
    unroutable int8multirange;
    lost       bigint; -- how many are unroutable
begin
    if kind = 'message.recovered' and leat_core.evicts(channel) then
        page := least(page, 10000); -- the queue's publishers wait meanwhile
    end if;
    select d.first_id into next
    from (
        select r.first_id, sum(cardinality(r.ids)) over (order by r.first_id rows unbounded preceding) as size
        from leat.queue_runs r
        where r.channel_id = queue and r.state = $DEAD and r.first_id > after and leat_core.is_chosen(r, filter)
    ) d
    where d.size >= page
    limit 1;
    upto := coalesce(next, 9223372036854775807);
    if kind = 'message.recovered' and channel.mode = 'fifo' then
        -- Lock the FIFO keys in leat.lanes. Opening a circuit needs the same lock, so their closed circuits stay
        -- closed.
        held := leat_core.hold_lanes(queue, array(
            select distinct r.routing_key
            from leat.queue_runs r
            where r.channel_id = queue and r.state = $DEAD and r.first_id > after and r.first_id <= upto and leat_core.is_chosen(r, filter)));
    end if;
    runs := leat_core.split_runs(array(
        select r.ctid
        from leat.queue_runs r
        where r.channel_id = queue and r.state = $DEAD and leat_core.is_chosen(r, filter)
          and r.first_id > case when held is null then after else 0 end
          and r.first_id <= case when held is null then upto else 9223372036854775807 end
          -- With coalesce, PostgreSQL hashes the keys once instead of joining them.
          and (held is null or coalesce(r.routing_key in (select h.key from unnest(held) h (key)), false))
          and (channel.mode <> 'fifo' or passes or not exists (
            select from leat.circuits c
            where c.channel_id = queue and c.routing_key = r.routing_key and c.state <> 'closed'))
        for update of r skip locked), filter.ids);
    if kind = 'message.redriven' then
        select r.* into sent, no_room, barred, unroutable from leat_core.redrive_runs(channel, now_, actor, target, runs, ttl) r;
        done := coalesce((select sum(upper(u) - lower(u)) from unnest(sent) u), 0);
    elsif held is not null then
        done := (leat_core.recover_fifo(queue, now_, actor, runs, 'recover', ttl)).size;
    else
        if kind = 'message.recovered' then
            select f.* into runs, no_room from leat_core.runs_that_fit(channel, runs) f;
        end if;
        done := (leat_core.move_runs(now_, kind, queue, actor, runs, expires => now_ + ttl,
            data => case when kind = 'message.purged' and after > 0 then '{"continues": true}'::jsonb end)).size;
    end if;

    -- The rest of a run that was split may begin after this page. Then the next page counts it.
    select coalesce(sum(s.size), 0), coalesce(sum(s.size) filter (where s.behind), 0), coalesce(sum(s.no_room), 0), coalesce(sum(s.barred), 0),
        coalesce(sum(s.unroutable), 0)
    into remaining, circuit_open, queue_full, kept, lost
    from (
        select
            leat_core.count_chosen(r, filter) as size,
            not passes and r.fifo and exists (
                select from leat.circuits c
                where c.channel_id = queue and c.routing_key = r.routing_key and c.state <> 'closed') as behind,
            leat_core.count_among(r.ids, no_room) as no_room, leat_core.count_among(r.ids, barred) as barred,
            leat_core.count_among(r.ids, unroutable) as unroutable
        from leat.queue_runs r
        where r.channel_id = queue and r.state = $DEAD and r.first_id > after and r.first_id <= upto and leat_core.is_chosen(r, filter)
    ) s;
    busy := remaining - circuit_open - queue_full - kept - lost;
    if held <> '{}' and remaining > 0 then
        perform leat_core.free_lanes(now_, array[queue], held); -- locking the FIFO keys may have created empty rows in leat.lanes
    end if;
end
$$;

-- Returns how many of the ids are in a set. Null is the empty set.
create function leat_core.count_among(ids bigint[], wanted int8multirange) returns bigint
language sql immutable as $$
    select count(*) from unnest(ids) i (id) where wanted <> '{}' and wanted @> i.id
$$;

-- Settles dead letters by id, even if the circuit of their key is not closed. Returns a status
-- for each message: 0 settled, 1 not dead, 2 not of this queue, 3 held by another transaction,
-- 4 no route into the target, 5 no room, 6 kept by a queue that it would reach. overtaken has, for each key on which a recovered message
-- passes earlier dead letters that its circuit may still deliver, the first of those.
create function leat_core.settle_dead_ids(queue integer, kind leat.event_kind, message_ids bigint[], ttl interval, actor text,
    target text default null, out statuses smallint[], out overtaken bigint[])
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    channel        leat.channels := leat_core.hold_queue(queue);
    now_           timestamptz := clock_timestamp();
    dead           record;
    held           text[]; -- FIFO keys being recovered, which this function has locked in leat.lanes
    runs           tid[];
    behind_circuit tid[]; -- rows of dead letters whose key has a circuit that is not closed
    done           int8multirange;
    no_room        int8multirange;
    kept           int8multirange;
    unroutable     int8multirange;
begin
    -- An index finds a run only by the id of its first message. For all other messages, this searches the dead runs of
    -- the queue. The lookups are lateral, because a plan for "= any" that was made for a small table reads all dead runs.
    with wanted as materialized (
        select range_agg(int8range(u.id, u.id, '[]')) as ids from unnest(message_ids) u (id)
    ), found as materialized (
        select r.first_id, r.routing_key, (select range_agg(int8range(i.id, i.id, '[]')) from unnest(r.ids) i (id) where w.ids @> i.id) as ids
        from wanted w
        cross join (select distinct unnest(message_ids)) m (id)
        cross join lateral (select * from leat.queue_runs r where r.channel_id = queue and r.state = $DEAD and r.first_id = m.id offset 0) r
    ), missing as materialized (
        select w.ids - coalesce((select range_agg(f.ids) from found f), '{}') as ids from wanted w
    )
    select coalesce(array_agg(d.first_id), '{}') as firsts, coalesce(array_agg(distinct d.routing_key), '{}') as keys,
        coalesce(range_agg(d.ids), '{}') as ids
    into dead
    from (
        select f.* from found f
        union all
        select r.first_id, r.routing_key, i.ids
        from missing m
        cross join lateral (
            select * from leat.queue_runs r
            where r.channel_id = queue and r.state = $DEAD and r.first_id < upper(m.ids)
              and m.ids && int8range(r.first_id, r.ids[cardinality(r.ids)], '[]')
            offset 0
        ) r
        cross join lateral (select range_agg(int8range(i.id, i.id, '[]')) as ids from unnest(r.ids) i (id) where m.ids @> i.id) i
        where i.ids is not null
    ) d;
    if kind = 'message.recovered' and channel.mode = 'fifo' then
        held := leat_core.hold_lanes(queue, dead.keys);
    end if;
    runs := leat_core.split_runs(array(
        select r.tid
        from (select distinct unnest(dead.firsts)) f (id)
        cross join lateral (
            select r.ctid as tid from leat.queue_runs r
            where r.channel_id = queue and r.state = $DEAD and r.first_id = f.id and (held is null or r.routing_key = any (held))
            for update skip locked
        ) r), dead.ids);
    if kind = 'message.redriven' then
        select r.* into done, no_room, kept, unroutable from leat_core.redrive_runs(channel, now_, actor, target, runs, ttl) r;
    elsif held is null then
        if kind = 'message.recovered' then
            select f.* into runs, no_room from leat_core.runs_that_fit(channel, runs) f;
        end if;
        done := (leat_core.move_runs(now_, kind, queue, actor, runs, expires => now_ + ttl)).ids;
    else
        behind_circuit := leat_core.admit_by_hand(queue, runs);
        done := (leat_core.recover_fifo(queue, now_, actor, behind_circuit, 'recover', ttl, '{"admitted": true}')).ids
            + (leat_core.recover_fifo(queue, now_, actor, array(select unnest(runs) except select unnest(behind_circuit)), 'recover', ttl)).ids;
        if behind_circuit <> '{}' then
            overtaken := leat_core.first_overtaken(queue, held, done);
        end if;
        perform leat_core.free_lanes(now_, array[queue], held); -- locking the FIFO keys may have created empty rows in leat.lanes
    end if;
    statuses := array(
        select case
            when done @> u.id then 0
            when unroutable @> u.id then 4
            when no_room @> u.id then 5
            when kept @> u.id then 6
            when dead.ids @> u.id then 3
            when coalesce(
                (select e.channel_id = queue and e.kind = 'message.published' from leat_core.event(u.id) e),
                (select e.channel_id = queue from leat_core.copied_at(u.id) c (place), leat_core.event(c.place) e))
            then 1
            else 2
            end::smallint
        from unnest(message_ids) with ordinality u (id, n)
        order by u.n);
end
$$;

-- Returns a consumer's reason with * in place of each id: a UUID, or a word with a digit.
create function leat_core.without_ids(detail text) returns text
language sql immutable parallel safe as $$
    select regexp_replace(detail collate "C", '[0-9A-Fa-f]{8}(?:-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}|[A-Za-z]*[0-9][A-Za-z0-9]*', '*', 'g')
$$;

-- Normalizes a failure reason for grouping, by replacing each quoted value, email address and id with *. Apostrophes
-- inside words and the keys of JSON objects are left alone.
create function leat_core.without_values(detail text) returns text
language sql immutable parallel safe as $$
    select leat_core.without_ids(case when detail collate "C" !~ '["''`@“„‘«»]' then detail else
        regexp_replace(
            regexp_replace(
                regexp_replace(detail collate "C", '([“„‘«»])[^“”„‘’«»]*([“”‘’«»])', '\1*\2', 'g'),
                '(?<!\w)(?:(")(?:[^"\\]|\\.)*"|('')[^'']*''|(`)[^`]*`)(?!\w|: ?["''{[]|: ?[\w.-]+[,}])', '\1\2\3*\1\2\3', 'g'),
            '[^][\s@<>()"'',;:=]+@[^][\s@<>()"'',;:=]+\.[A-Za-z0-9-]+', '*', 'g')
        end)
$$;

-- Reports whether a reason equals a pattern, in which each placeholder stands for any text.
create function leat_core.is_like(detail text, pattern text, placeholder text) returns boolean
language sql immutable parallel safe as $$
    select detail collate "C" like replace(replace(replace(replace(pattern, E'\\', E'\\\\'), '%', E'\\%'), '_', E'\\_'), placeholder, '%')
$$;

-- Reports whether a reason belongs to a cause. pattern is its group's text with a value or <*any> in place of each *.
-- Comparing the groups keeps a placeholder from matching more than one value.
create function leat_core.fits_pattern(detail text, pattern text) returns boolean
language sql immutable parallel safe as $$
    select leat_core.is_like(detail, pattern, '<*any>')
        and leat_core.without_values(replace(detail, '*', '0')) = leat_core.without_values(replace(replace(pattern, '<*any>', '0'), '*', '0'))
$$;

-- Reports whether a dead letter's reason matches detail: exactly, in its normalized form for grouping, with * in place of
-- some or all of its ids, or as a pattern with <*any>. A * never stands for a part of an id, so "card ****1234" is exact.
create function leat_core.has_detail(cause jsonb, detail text) returns boolean
language sql immutable parallel safe as $$
    select coalesce(cause ->> 'detail', '') = detail
        or case
            when strpos(detail, '*') = 0 then false
            when strpos(detail, '<*any>') > 0 then leat_core.fits_pattern(coalesce(cause ->> 'detail', ''), detail)
            else detail = leat_core.without_values(coalesce(cause ->> 'detail', ''))
                or leat_core.is_like(coalesce(cause ->> 'detail', ''), detail, '*')
                    and leat_core.without_ids(coalesce(cause ->> 'detail', '')) = leat_core.without_ids(detail)
        end
$$;

-- Reports whether a filter chooses dead letters with this cause and time of death.
create function leat_core.death_matches(cause jsonb, died_at timestamptz, filter leat.dead_filter) returns boolean
language sql immutable as $$
    select (filter.reason is null or cause ->> 'reason' = filter.reason)
       and (filter.detail is null or leat_core.has_detail(cause, filter.detail))
       and (filter.error_class is null or coalesce(cause ->> 'errorClass', '') = filter.error_class)
       and (filter.died_after is null or died_at >= filter.died_after)
       and (filter.died_before is null or died_at < filter.died_before)
$$;

-- Returns whether a run may have messages that the filter chooses. If the filter has ids, the run may have other
-- messages too.
create function leat_core.is_chosen(run leat.queue_runs, filter leat.dead_filter) returns boolean
language sql immutable as $$
    select (filter.routing_key is null or run.routing_key = filter.routing_key)
       and leat_core.death_matches(run.cause, run.died_at, filter)
       and (filter.ids is null or filter.ids && int8range(run.first_id, run.ids[cardinality(run.ids)], '[]'))
$$;

-- Returns how many messages of a run the filter chooses.
create function leat_core.count_chosen(run leat.queue_runs, filter leat.dead_filter) returns bigint
language sql immutable as $$
    select case
        when leat_core.is_chosen(run, filter) is not true then 0
        when filter.ids is null or filter.ids @> int8range(run.first_id, run.ids[cardinality(run.ids)], '[]') then cardinality(run.ids)
        else leat_core.count_among(run.ids, filter.ids)
    end
$$;

-- Returns the queue, and keeps it from being deleted before the transaction ends. Commands on
-- dead letters and circuits begin with this function.
create function leat_core.hold_queue(queue integer) returns leat.channels
language plpgsql as $$ -- runs under its callers' settings
declare
    channel leat.channels;
begin
    perform pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), queue);
    select c.* into channel from leat.channels c where c.id = queue and c.deleted_at is null and c.kind = 'queue';
    if not found then
        raise exception 'The queue with the id % was deleted.', queue using errcode = 'LE002';
    end if;
    perform leat_core.need_views();
    return channel;
end
$$;

-- Purges dead letters that are older than the retention of their queue, until it has done a page of work
-- (leat_core.run_work), and returns how much that was. low is the lower bound of the scan, like since in leat.sweep.
create function leat_core.sweep_dead(now_ timestamptz, low timestamptz, page integer, scope int4multirange default null) returns integer
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    channel record;
    run     record;
    tids    tid[];
    work    integer := 0;
begin
    for channel in
        select c.id, now_ - c.dead_letter_retention as kept_from, low - c.dead_letter_retention as looked_from
        from leat.channels c
        where c.deleted_at is null and c.dead_letter_retention > '0' and leat_core.in_scope(c.id, scope)
    loop
        tids := null;
        for run in
            select r.ctid as tid, cardinality(r.ids) as size
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $DEAD and r.died_at < channel.kept_from
              and r.died_at >= channel.looked_from and not (r.fifo and leat_core.is_held(r))
            order by r.died_at
            limit page
            for update skip locked
        loop
            tids := tids || run.tid;
            work := work + leat_core.run_work(run.size);
            exit when work >= page;
        end loop;
        if tids is not null then
            perform leat_core.move_runs(now_, 'message.purged', channel.id, 'leat', tids, data => '{"reason": "retention"}');
        end if;
        exit when work >= page;
    end loop;
    return work;
end
$$;
