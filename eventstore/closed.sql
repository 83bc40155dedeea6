-- A log partition is closed once no open transaction can add events to it, and a whole partition lies between it and
-- the one that receives new events. The others are active. This file closes partitions, and reads them for lookup.sql.
--
-- A reader opens one partition at a time, with a query plan for its bounds. It does so in a subtransaction, which it
-- rolls back by raising and catching SQLSTATE LE000, to release the locks on the partition and its indexes. The
-- caller's statement keeps its lock on leat.events, so no partition can be dropped meanwhile.
--
-- The parameter active is the position where the active partitions begin: the value of leat_core.active_from() when the
-- caller's statement was planned.

-- Marks as closed the old log partitions that can get no more events, and returns their number. The metadata it stores
-- is derived from the partitions alone, so it also corrects the entries of partitions that were dropped, compacted or
-- reattached. It waits for no transaction, and blocks none. Once the optional time budget is spent, it leaves the
-- remaining, newer partitions to the next call.
create function leat_core.close_partitions(budget interval default null) returns integer
language plpgsql security definer set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    due  leat.partitions[];
    part leat.partitions;
    upto bigint;
    seen record;
    done integer := 0;
    ends timestamptz := clock_timestamp() + budget;
begin
    if current_setting('transaction_isolation') <> 'read committed' -- an old snapshot may miss committed events of the partition
        or exists (select from leat.archive_restore) -- a restore is still loading the partitions
        or not pg_try_advisory_xact_lock(leat_core.lock_class('partitions'), 1)
    then
        return 0;
    end if;
    delete from leat.closed_partitions c
    where c.partition::oid not in (select i.inhrelid from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass);
    upto := leat_core.settled_position();
    with open as materialized (select p from leat_core.open_partitions() p)
    select array_agg(o.p order by (o.p).low) into due
    from open o
    where (o.p).high < (select max((l.p).high) from open l where (l.p).high <= upto + 1) or (o.p).high < (select max(c.high) from leat.closed_partitions c);
    if due is null then
        return 0;
    end if;
    lock table only leat.events in share update exclusive mode nowait;
    -- Retention may have replaced a closed partition between the first deletion and the search for open ones.
    delete from leat.closed_partitions c
    where c.partition::oid not in (select i.inhrelid from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass);
    foreach part in array due loop
        seen := leat_core.survey_partition(part.low, part.high);
        insert into leat.closed_partitions (low, high, partition, bytes, began, ended, origin, rare, late)
        values (part.low, part.high, part.oid, pg_total_relation_size(part.oid), seen.began, seen.ended, seen.origin, seen.rare, seen.late);
        insert into leat.stream_spans select * from unnest(seen.spans);
        done := done + 1;
        exit when clock_timestamp() >= ends;
    end loop;
    -- This changes nothing, but makes all sessions plan again, with the new leat_core.active_from().
    alter table only leat.events alter payload set statistics 0;
    return done;
exception
    when lock_not_available or object_in_use then -- object_in_use: a query of the caller reads the log
        return 0;
end
$$;

-- Returns the rows of leat.partitions that are not closed, without reading the bounds of the others.
create function leat_core.open_partitions() returns setof leat.partitions
language sql stable as $$
    select p.*
    from leat.partitions p
    where p.oid = any (array(
        select i.inhrelid from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass
        except
        select c.partition::oid from leat.closed_partitions c))
$$;

-- Computes a partition's rows for leat.closed_partitions and leat.stream_spans. It reads the copies and seals, and uses
-- index skip scans for everything else.
create function leat_core.survey_partition(
    low bigint, high bigint, out began timestamptz, out ended timestamptz, out origin bigint,
    out rare leat.event_kind[], out late integer[], out spans leat.stream_spans[]
)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
begin
    with recursive part as not materialized (
        select * from leat_core.events_in(low, high)
    ), kinds as (
        (select e.kind from part e where leat_core.is_rare(e.kind, e.data) order by 1 limit 1)
        union all
        select n.kind from kinds k, lateral (select e.kind from part e where leat_core.is_rare(e.kind, e.data) and e.kind > k.kind order by 1 limit 1) n
    ), delayed as not materialized ( -- ordering by its columns makes the planner use the index events_late
        select e.channel_id, s.spread
        from part e, lateral (select leat_core.spread(e.position, e.message_ids, e.message_ranges)) s (spread)
        where e.message_ids is not null and s.spread is not null
    ), channels as (
        (select d.* from delayed d order by 1, 2 limit 1)
        union all
        select n.* from channels c, lateral (select d.* from delayed d where d.channel_id > c.channel_id order by 1, 2 limit 1) n
    ), firsts as (
        (select e.channel_id, e.stream_offset from part e where e.stream_offset is not null order by 1, 2 limit 1)
        union all
        select n.*
        from firsts f, lateral (
            select e.channel_id, e.stream_offset from part e where e.stream_offset is not null and e.channel_id > f.channel_id order by 1, 2 limit 1) n
    ), origins as materialized (
        select e.channel_id, min(o.id) as id from part e, unnest(e.origin_ids) o (id) where e.origin_ids is not null group by 1
    )
    select (select e.at from leat.events e where e.position >= low and e.position < high order by e.position limit 1),
        (select e.at from leat.events e where e.position >= low and e.position < high order by e.position desc limit 1),
        (select min(o.id) from origins o),
        array(select k.kind from kinds k union select e.kind from part e where e.channel_id is null and e.message_ids is not null),
        array(select c.channel_id from channels c where c.channel_id is not null),
        array(
            select row(f.channel_id, f.stream_offset, low, high, o.id)::leat.stream_spans
            from firsts f
            left join origins o on o.channel_id = f.channel_id
            where f.channel_id is not null)
    into began, ended, origin, rare, late, spans;
    raise sqlstate 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;

-- Returns the events in [low, high), for a statement that should use an index other than the primary key. It needs a
-- custom plan. The planner inlines this function. The always false "or" branch discourages a primary key scan, but
-- still allows partition pruning.
create function leat_core.events_in(low bigint, high bigint) returns setof leat.events
language sql stable as $$
    select * from leat.events e where (e.position >= low and e.position < high) or e.position < 0
$$;

-- Returns the range of positions that a query plan expects in closed partitions, but that
-- leat.closed_partitions does not list. This is rare: the snapshot is older than the plan, or closed partitions have
-- been dropped.
create function leat_core.unlisted_range(active bigint) returns table (low bigint, high bigint)
language sql stable as $$
    select c.high, active from (select coalesce(max(c.high), 1) as high from leat.closed_partitions c) c where c.high < active
$$;

-- Returns the position ranges of the non-empty closed log partitions that end after a position. active is
-- where the other partitions begin.
create function leat_core.closed_ranges(after bigint, active bigint) returns table (low bigint, high bigint, began timestamptz)
language sql stable as $$
    select c.low, c.high, c.began from leat.closed_partitions c where c.high > after and c.high <= active and c.began is not null
    union all
    select u.low, u.high, null from leat_core.unlisted_range(active) u where u.high > after
$$;

-- Returns the event at each given position, in input order, or a row of nulls if there is none. Consecutive positions
-- in the same partition share one query plan. The positions may also be in active partitions.
create function leat_core.closed_events(places bigint[]) returns setof leat.events
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    first integer := 1;
    last  integer;
    part  record;
begin
    places := places[:]; -- the subscripts now begin at 1
    while first <= cardinality(places) loop
        part := leat_core.closed_range(places[first]);
        last := first;
        while places[first] is not null and places[last + 1] >= part.low and places[last + 1] < part.high loop
            last := last + 1;
        end loop;
        begin
            if last = first then
                return query select * from leat.events e where e.position = places[first];
                if not found then
                    return next null::leat.events;
                end if;
            else
                return query
                select e.*
                from unnest(places[first:last]) p (place)
                left join lateral (
                    select * from leat.events e where e.position = p.place and e.position >= part.low and e.position < part.high limit 1
                ) e on true;
            end if;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        first := last + 1;
    end loop;
end
$$;

-- Returns the range that contains a position: its closed partition, a gap, or the active partitions.
create function leat_core.closed_range(place bigint, out low bigint, out high bigint)
language plpgsql stable set plan_cache_mode = force_generic_plan as $$
begin
    select coalesce((select max(c.high) from leat.closed_partitions c where c.high <= place), 0),
        coalesce((select min(c.high) from leat.closed_partitions c where c.high > place), 9223372036854775807)
    into low, high;
end
$$;

create function leat_core.closed_next_event(place bigint, active bigint) returns setof leat.events
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    part record;
    hit  boolean := false;
begin
    for part in select * from leat_core.closed_ranges(place, active) order by high loop
        begin
            return query select * from leat.events e where e.position >= greatest(place, part.low) and e.position < part.high order by e.position limit 1;
            hit := found;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        exit when hit;
    end loop;
end
$$;

create function leat_core.closed_last_seal(active bigint) returns setof leat.events
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    part record;
    hit  boolean := false;
begin
    for part in
        select c.low, c.high from leat.closed_partitions c where c.high <= active and 'log.sealed' = any (c.rare)
        union all
        select u.low, u.high from leat_core.unlisted_range(active) u
        order by high desc
    loop
        begin
            return query
            select * from leat_core.events_in(part.low, part.high) e
            where e.channel_id is null and e.message_ids is not null and e.kind = 'log.sealed'
            order by e.channel_id desc, e.position desc
            limit 1;
            hit := found;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        exit when hit;
    end loop;
end
$$;

-- Returns, in order, a channel's events after a position that refer to the given message. It stops after the first
-- event whose kind differs from the parameter skip.
create function leat_core.closed_mentions(channel integer, message bigint, after bigint, skip leat.event_kind, active bigint) returns setof leat.events
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    part  record;
    event leat.events;
begin
    for part in select * from leat_core.closed_ranges(after, active) order by high loop
        loop
            begin
                select * into event from leat_core.events_in(part.low, part.high) e
                where (e.channel_id, e.position) > (channel, after) and e.channel_id <= channel and e.message_ids is not null and message = any (e.message_ids)
                order by e.channel_id, e.position
                limit 1;
                raise sqlstate 'LE000';
            exception
                when sqlstate 'LE000' then null;
            end;
            exit when event.position is null;
            return next event;
            if event.kind <> skip then
                return;
            end if;
            after := event.position;
        end loop;
    end loop;
end
$$;

-- Returns the events of some kinds and channels after a position, from the index events_rare.
create function leat_core.closed_rare(kinds leat.event_kind[], channels integer[], after bigint, active bigint) returns setof leat.events
language plpgsql stable rows 10 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    part record;
begin
    for part in
        select c.low, c.high from leat.closed_partitions c where c.high > after and c.high <= active and c.rare && kinds
        union all
        select u.low, u.high from leat_core.unlisted_range(active) u
    loop
        begin
            return query
            select * from leat_core.events_in(part.low, part.high) e
            where e.kind = any (kinds) and e.channel_id = any (channels) and e.position - after > 0 and leat_core.is_rare(e.kind, e.data);
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
    end loop;
end
$$;

create function leat_core.closed_stream_event(channel integer, place bigint, active bigint) returns setof leat.events
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
declare
    span record;
begin
    for span in -- the first position range has the event, unless retention has just compacted its partition
        select u.low, u.high from leat_core.unlisted_range(active) u
        union all
        (select s.low, s.high from leat.stream_spans s
        where s.channel_id = channel and s.first_offset <= place and s.high <= active
        order by s.first_offset desc)
    loop
        return query select * from leat_core.read_span(channel, span.low, span.high, null, place + 1);
        exit when found;
    end loop;
end
$$;

-- Returns a stream's events from the closed log partitions, in any order. An event can hold several
-- messages, and is included if the offset of its first message is in [first, upto).
create function leat_core.closed_stream_events(channel integer, first bigint, upto bigint, active bigint) returns setof leat.events
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
begin
    return query
    select e.*
    from (
        select s.low, s.high from leat.stream_spans s
        where s.channel_id = channel and s.high <= active and s.first_offset < upto
          and s.first_offset >= coalesce((select max(b.first_offset) from leat.stream_spans b where b.channel_id = channel and b.first_offset <= first), 0)
        union all
        select u.low, u.high from leat_core.unlisted_range(active) u
    ) s
    cross join lateral leat_core.read_span(channel, s.low, s.high, first, upto) e;
end
$$;

-- Returns a stream's events between two positions whose first offset is in [first, upto). If first is null, returns
-- only the last of them.
create function leat_core.read_span(channel integer, low bigint, high bigint, first bigint, upto bigint) returns setof leat.events
language plpgsql stable set plan_cache_mode = force_custom_plan as $$
begin
    return query
    select * from leat_core.events_in(low, high) e
    where e.channel_id = channel and e.stream_offset >= coalesce(first, 0) and e.stream_offset < upto
    order by e.stream_offset desc
    limit case when first is null then 1 end;
    raise sqlstate 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;
