-- These functions read a long range of the log, or all of it. A single query would lock every partition and its indexes
-- until the transaction ends. So they query one subrange at a time, and release its locks by rolling back a
-- subtransaction, as closed.sql does. They use the calling statement's snapshot, so the result is the same.

-- Splits the positions in (after, upto] into ranges, each covering one closed partition or up to eight
-- active ones. If kinds is given, it skips closed partitions without such events; those kinds must be covered by the
-- index events_rare, or concern the log itself. If origin is given, it skips closed partitions that hold no copy of a
-- message with that ID or a lower one.
create function leat_core.parts(
    after bigint default 0, upto bigint default null, kinds leat.event_kind[] default null, newest_first boolean default false,
    origin bigint default null
) returns int8range[]
language plpgsql stable set search_path = '' set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    wanted int8range := int8range(case when after = 9223372036854775807 then after else after + 1 end,
        least(greatest(after, coalesce(upto, 9223372036854775806)), 9223372036854775806) + 1);
    active bigint;
begin
    perform from only leat.events; -- this lock keeps retention from replacing a partition
    active := (select coalesce(max(c.high), 1) from leat.closed_partitions c);
    return array(
        with open as materialized (
            select p.low, p.high, case when p.low < active then -p.low else count(*) filter (where p.low >= active) over (order by p.low) / 8 end as part
            from leat_core.open_partitions() p
            where int8range(p.low, p.high) && wanted
        )
        select p.range * wanted
        from (
            select int8range(c.low, c.high)
            from leat.closed_partitions c
            where c.high > lower(wanted) and c.low < upper(wanted)
              and (kinds is null or c.rare && kinds) and (parts.origin is null or c.origin <= parts.origin)
              and not exists (select from open o where o.low < c.high and o.high > c.low) -- skips partitions that compaction has replaced
            union all
            select int8range(min(o.low), max(o.high)) from open o group by o.part
        ) p (range)
        order by case when newest_first then -lower(p.range) else lower(p.range) end);
end
$$;

-- Runs a query on each log range in parts, until it has returned enough rows. The query is a constant text with three
-- parameters: the first position of the range, its end, and argument. The result is materialized before the caller
-- reads it, so the query should filter it and leave payloads out.
create function leat_core.walk(query text, parts int8range[], argument anyelement default 0, enough bigint default null) returns setof record
language plpgsql stable set search_path = '' set jit = off as $$
declare
    part int8range;
    n    bigint;
begin
    foreach part in array parts loop
        begin
            return query execute query using lower(part), upper(part), argument;
            get diagnostics n = row_count;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        enough := enough - n;
        exit when enough <= 0;
    end loop;
end
$$;

-- Returns the events of the given kinds from the index events_rare, in any order. Without the argument channels, it
-- searches all channels.
create function leat_core.rare_log(kinds leat.event_kind[], after bigint default 0, upto bigint default null, channels integer[] default null)
returns setof leat.events
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
declare
    part int8range;
begin
    foreach part in array leat_core.parts(after, upto, kinds) loop
        begin
            return query
            select * from leat_core.events_in(lower(part), upper(part)) e
            where e.kind = any (kinds) and (channels is null or e.channel_id = any (channels)) and leat_core.is_rare(e.kind, e.data);
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
    end loop;
end
$$;

-- Returns, in order, the events of one kind after a position. It is for kinds that concern the log itself and have no
-- channel, such as log.sealed.
create function leat_core.log_notes(kind leat.event_kind, after bigint default 0, most bigint default null)
returns table ("position" bigint, data jsonb)
language sql stable rows 10 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select n.position, n.data
    from leat_core.walk($q$
        select e.position, e.data from leat.events e
        where e.channel_id is null and e.message_ids is not null and e.position >= $1 and e.position < $2 and e.kind = ($3)[1]::leat.event_kind
        order by e.channel_id, e.position
        limit ($3)[2]::bigint
    $q$, leat_core.parts(after, null, array[kind]), array[kind::text, most::text], most) n (position bigint, data jsonb)
    limit most
$$;

-- Returns the digest of the chain at a position, or null if no seal ends there.
create function leat_core.digest_at(place bigint) returns text
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    next  bigint := (select min(c.high) from leat.closed_partitions c where c.high > place + 1);
    query constant text := $q$
        select e.data ->> 'digest' from leat.events e
        where e.channel_id is null and e.message_ids is not null and e.position >= $1 and e.position < $2
          and e.kind = 'log.sealed' and e.data ->> 'to' = $3::text
        order by e.channel_id, e.position
        limit 1 $q$;
begin
    return coalesce( -- try the next partition first, which nearly always has the log.sealed event
        (select s.digest from leat_core.walk(query, array[int8range(place + 1, coalesce(next, place + 1))], place) s (digest text) where next is not null),
        (select s.digest from leat_core.walk(query, leat_core.parts(place, null, '{log.sealed}'), place, 1) s (digest text)));
end
$$;

-- Returns each channel's last event up to a position: among the given kinds from the index events_rare or, if kinds is
-- null, among its stream messages.
create function leat_core.last_events(kinds leat.event_kind[], channels integer[], upto bigint default null) returns setof leat.events
language plpgsql stable rows 100 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
declare
    part   int8range;
    event  leat.events;
    found_ integer[];
begin
    foreach part in array case when channels = '{}' then '{}' else leat_core.parts(0, upto, kinds, true) end loop
        continue when kinds is null and exists (
            select from leat.closed_partitions c
            where c.high = (select min(n.high) from leat.closed_partitions n where n.high > lower(part)) and c.low = lower(part)
              and c.high >= upper(part) -- false if retention has merged the partition with the next
              and not exists (select from leat.stream_spans s where s.high = c.high and s.channel_id = any (channels)));
        found_ := '{}';
        begin
            for event in
                select l.*
                from unnest(channels) c (id)
                cross join lateral (
                    (select * from leat_core.events_in(lower(part), upper(part)) e
                    where kinds is null and e.channel_id = c.id and e.stream_offset is not null
                    order by e.stream_offset desc
                    limit 1)
                    union all
                    (select n.*
                    from unnest(kinds) k (kind)
                    cross join lateral ( -- matching channel_id with BETWEEN, not =, keeps the planner off the primary key
                        select * from leat_core.events_in(lower(part), upper(part)) e
                        where kinds is not null and e.kind = k.kind and e.channel_id between c.id and c.id and leat_core.is_rare(e.kind, e.data)
                        order by e.channel_id desc, e.position desc
                        limit 1
                    ) n
                    order by n.position desc
                    limit 1)
                ) l
            loop
                return next event;
                found_ := found_ || event.channel_id;
            end loop;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        channels := array(select unnest(channels) except select unnest(found_));
        exit when channels = '{}';
    end loop;
end
$$;

-- Returns the ranges of log positions that may hold a stream's events with a first offset below the given one.
create function leat_core.stream_parts(channel integer, below bigint) returns int8range[]
language sql stable set search_path = '' set enable_hashjoin = on as $$
    select array(
        select p.range
        from unnest(leat_core.parts()) p (range)
        where p.range not in ( -- compare exact ranges, so that stale summaries never exclude a merged partition
            select int8range(c.low, c.high) from leat.closed_partitions c
            except
            select int8range(s.low, s.high) from leat.stream_spans s where s.channel_id = channel and s.first_offset < below))
$$;

-- Returns the times of the first and the last event of a partition, which are null if it is empty.
create function leat_core.partition_times(part leat.partitions, out began timestamptz, out ended timestamptz)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
begin
    select c.began, c.ended into began, ended from leat.closed_partitions c where c.high = part.high and c.partition::oid = part.oid;
    if not found then
        select t.began, t.ended into began, ended
        from leat_core.walk($q$
            select (select e.at from leat.events e where e.position >= $1 and e.position < $2 order by e.position limit 1),
                (select e.at from leat.events e where e.position >= $1 and e.position < $2 order by e.position desc limit 1)
        $q$, array[int8range(part.low, part.high)]) t (began timestamptz, ended timestamptz);
    end if;
end
$$;

-- Returns the data of the latest log.dropped event: the state before the log begins.
create function leat_core.dropped_state() returns table (data jsonb)
language plpgsql stable rows 1 set search_path = '' set plan_cache_mode = force_custom_plan as $$
declare
    drop_position bigint := (select b.event from leat.log_begin b);
begin
    if drop_position is not null then
        return query select e.data from leat.events e where e.position = drop_position;
    end if;
end
$$;

-- Returns the last events up to a position, newest first. With moment, it returns only events at or before that time.
create function leat_core.events_before(upto bigint, most integer, moment timestamptz default null) returns table ("position" bigint, at timestamptz)
language sql stable rows 10 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select e.position, e.at
    from leat_core.walk('select e.position, e.at from leat.events e where e.position >= $1 and e.position < $2 and e.at <= $3 '
        'order by e.position desc limit ' || most, leat_core.parts(0, upto, null, true), coalesce(moment, 'infinity'), most) e (position bigint, at timestamptz)
    limit most
$$;
