-- These functions find events without locking every partition of the log. PostgreSQL locks each partition that it
-- cannot prune at planning time, and a cached plan cannot prune any by its parameters.
--
-- So each function has two branches. Active partitions are selected by a constant lower bound, and are read
-- through the caller's cached plan, because the planner inlines these functions. Closed partitions are read
-- by the functions in closed.sql. While the log has none, the planner removes that branch.
--
-- Arguments must not contain subqueries or volatile calls, which would prevent the inlining.

-- Returns the position where the active partitions begin. The function is declared immutable,
-- so that the planner turns it into a constant. A stale value is harmless as long as one statement reads both the
-- active and the closed partitions, because all calls in a plan see the same snapshot.
create function leat_core.active_from() returns bigint
language plpgsql immutable as $$
begin
    return coalesce((select max(c.high) from leat.closed_partitions c), 1);
end
$$;

-- Reports whether a position is in an active partition, as all events of open transactions
-- are. The "or" lets the planner prune the other partitions, without tempting it to scan the primary key.
create function leat_core.is_active(place bigint) returns boolean
language sql immutable as $$
    select leat_core.active_from() = 1 or place >= leat_core.active_from() or place < 0
$$;

create function leat_core.active_events() returns setof leat.events
language sql stable as $$
    select * from leat.events e where leat_core.is_active(e.position)
$$;

-- Returns the event at a position, if there is one. For many positions, leat_core.contents_at is faster.
create function leat_core.event(place bigint) returns setof leat.events
language sql stable rows 1 as $$
    select * from leat_core.active_events() e where e.position = place
    union all
    select * from leat_core.closed_events(array[place]) e
    where leat_core.active_from() > 1 and place < leat_core.active_from() and e.position is not null
$$;

-- Returns the content of the messages at the given positions: exactly one row each, in input order, so that callers can
-- zip the result with their arrays using ROWS FROM. A row is all null if the log has no such event.
create function leat_core.contents_at(places bigint[])
returns table (at timestamptz, channel_id integer, content_type text, headers jsonb, payload bytea, causes jsonb)
language plpgsql stable strict set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
begin
    return query
    select e.at, e.channel_id, e.content_type, e.headers, e.payload, e.data -> 'causedBy'
    from unnest(places) p (place)
    left join lateral (select a.at, a.channel_id, a.content_type, a.headers, a.payload, a.data from leat_core.active_events() a where a.position = p.place limit 1) e on true
    where leat_core.active_from() = 1 or (leat_core.active_from() > any (places)) is not true;
    if not found and places <> '{}' then
        return query select e.at, e.channel_id, e.content_type, e.headers, e.payload, e.data -> 'causedBy' from leat_core.closed_events(places) e;
    end if;
end
$$;

-- Returns the first event at a position or after it.
create function leat_core.next_event(place bigint) returns setof leat.events
language sql stable as $$
    select * from leat_core.closed_next_event(place, leat_core.active_from()) where leat_core.active_from() > 1 and place < leat_core.active_from()
    union all
    (select * from leat_core.active_events() e where e.position >= place order by e.position limit 1)
    limit 1
$$;

-- Returns the last event of a stream that begins at an offset or before it. This event has the message
-- with that offset, if the stream has one: a batch of copies is one event.
create function leat_core.stream_event(channel integer, place bigint) returns table (stream_offset bigint, "position" bigint, at timestamptz)
language sql stable as $$
    (select e.stream_offset, e.position, e.at from leat_core.active_events() e
    where e.channel_id = channel and e.stream_offset <= place
    order by e.stream_offset desc
    limit 1)
    union all
    select e.stream_offset, e.position, e.at from leat_core.closed_stream_event(channel, place, leat_core.active_from()) e
    where leat_core.active_from() > 1
    limit 1
$$;

-- Returns the events of the given kinds and channels after a position, in any order. It finds only the infrequent
-- events that the partial index events_rare covers.
create function leat_core.rare_events(kinds leat.event_kind[], channels integer[], after bigint) returns setof leat.events
language sql stable as $$
    select * from leat_core.closed_rare(kinds, channels, after, leat_core.active_from()) where leat_core.active_from() > 1 and after < leat_core.active_from()
    union all
    select * from leat_core.active_events() e
    where e.kind = any (kinds) and e.channel_id = any (channels) and e.position - after > 0 and leat_core.is_rare(e.kind, e.data)
$$;

-- Returns the position of the message.copied event that created a copy, or null. That event comes soon after the copy's
-- id, so the parameters positions and events limit how many positions and message.copied events are searched.
create function leat_core.copied_at(id bigint, positions bigint default 10000000, events bigint default 100000) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
begin
    return (
        select c.position
        from (
            select e.position, e.message_ids
            from leat.events e
            where e.kind = 'message.copied' and e.origin_ids is not null
              and e.position > id and e.position <= least(id, 9223372036854775807 - positions) + positions
            order by e.position
            limit events
        ) c
        where id = any (c.message_ids)
        limit 1);
end
$$;

-- Returns the last log.sealed event of the hash chain. It uses the index for events about the log itself, which have no
-- channel and an empty message list.
create function leat_core.last_seal() returns setof leat.events
language sql stable as $$
    (select * from leat_core.active_events() e
    where e.channel_id is null and e.message_ids is not null and e.kind = 'log.sealed'
    order by e.channel_id desc, e.position desc
    limit 1)
    union all
    select * from leat_core.closed_last_seal(leat_core.active_from()) where leat_core.active_from() > 1
    limit 1
$$;

-- Returns the time of the first event from low to high that calls for a new hash chain seal, or null. log.sealed and
-- log.archived events do not, and neither do those of an unused log.
create function leat_core.first_to_seal(low bigint, high bigint) returns timestamptz
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    with recursive walk (position, at, needs) as (
        select low - 1, null::timestamptz, false
        union all
        select e.position, e.at, e.kind not in ('log.sealed', 'log.archived') or (e.data ? 'erased') is true
        from walk w, leat_core.next_event(w.position + 1) e
        where not w.needs and e.position <= high
    )
    select w.at from walk w where case when w.needs then not leat_core.log_is_unused() end
$$;
