-- A forward is the copy that a queue makes of a dead letter for its dead-letter target (leat_core.copy_dead). These
-- functions read from the log where such a copy came from. The header leat-deaths cannot tell that: it names a queue only
-- by its name, and it survives a republish. Retention keeps the events of a queued message's ancestors.
--
-- A forward appends these events to its queue, in one transaction. Other transactions may append theirs in between.
--
--   message.dead_lettered
--   message.routed          with the cause dead_letter
--   message.redriven        with the time of message.dead_lettered; absent if the queue keeps the dead letter

-- Searches for events of one kind that name given messages, from a position for each message to distance positions
-- after it, or before it if distance is negative. The arrays channels, messages and places have one element per message,
-- and wanted has the indexes to search for. Returns the index n of each message that was found, with its last such event.
create function leat_core.mentions_near(
    kind leat.event_kind, channels integer[], messages bigint[], places bigint[], wanted integer[], distance bigint
) returns table (n integer, at timestamptz, data jsonb)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    low  bigint := (select min(places[w]) from unnest(wanted) w) + least(distance, 0);
    high bigint := (select max(places[w]) from unnest(wanted) w) + greatest(distance, 0);
    ids  int8multirange := (select range_agg(int8range(messages[w], messages[w], '[]')) from unnest(wanted) w);
begin
    return query
    with searches as materialized (
        select w as n, channels[w] as channel, messages[w] as message,
            int8range(places[w] + least(distance, 0), places[w] + greatest(distance, 0)) as span
        from unnest(wanted) w
    ), events as materialized ( -- the spans are merged, so that each event is read once
        select e.*
        from (select s.channel, unnest(range_agg(s.span)) as span from searches s group by s.channel) s
        cross join lateral (
            select e.position, e.at, e.data - 'stack' as data, e.message_ids, e.message_ranges
            from leat_core.events_in(low, high) e
            where e.channel_id = s.channel and e.position >= lower(s.span) and e.position < upper(s.span) and e.message_ids is not null
              and e.kind = mentions_near.kind
            offset 0
        ) e
    ), named as (
        select e.position, e.at, e.data, i.id as message from events e, lateral (select unnest(e.message_ids)) i (id) where ids @> i.id
        union all
        select e.position, e.at, e.data, generate_series(lower(r), upper(r) - 1) from events e, unnest(e.message_ranges * ids) r
    ), pairs as materialized ( -- a full join prevents a nested loop plan
        select s.n, s.span, m.position, m.at, m.data from searches s full join named m on m.message = s.message
    )
    select distinct on (p.n) p.n, p.at, p.data from pairs p where p.span @> p.position order by p.n, p.position desc;
end
$$;

-- Returns those messages of a queue that another queue has forwarded to it. The ids must be ascending. source is that
-- queue, parent is its dead letter, routed is the position of the forward, and cause is the data of message.dead_lettered.
-- queued says that the messages are still in the queue. Otherwise it may miss some that are older than the log's retention.
create function leat_core.forwards(queue integer, ids bigint[], queued boolean)
returns table (id bigint, source integer, parent bigint, routed bigint, died_at timestamptz, cause jsonb)
language plpgsql stable strict set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_column
declare
    copies   bigint[];
    sources  integer[];
    parents  bigint[];
    places   bigint[];
    missing  integer[]; -- the indexes of the copies whose death has not been found yet
    settled  integer[];
    distance bigint;
    death    record;
begin
    select array_agg(m.id), array_agg(e.channel_id), array_agg(m.parent), array_agg(a.routed) into copies, sources, parents, places
    from (
        select a.routed, array_agg(a.id) as ids, array_agg(a.parent) as parents
        from leat_core.arrivals(queue, forwards.ids, retained => queued) a
        where a.routed is not null
        group by a.routed
    ) a
    cross join lateral (
        select e.channel_id
        from leat_core.event(a.routed) e
        where e.data ->> 'cause' = 'dead_letter'
          and (select c.kind from leat.channels c where c.id = e.channel_id) = 'queue' -- a replication point parks with the same cause
        offset 0
    ) e
    cross join lateral unnest(a.ids, a.parents) m (id, parent);
    missing := leat_core.series(coalesce(cardinality(copies), 0));
    foreach distance in array '{64, 512, 4096, 32768, 262144, 10000000}'::bigint[] loop
        exit when missing = '{}';
        settled := '{}';
        for death in select * from leat_core.mentions_near('message.dead_lettered', sources, parents, places, missing, -distance) loop
            id := copies[death.n];
            source := sources[death.n];
            parent := parents[death.n];
            routed := places[death.n];
            died_at := death.at;
            cause := death.data;
            return next;
            settled := settled || death.n;
        end loop;
        missing := array(select unnest(missing) except select unnest(settled));
    end loop;
end
$$;

-- Returns the indexes of those forwards that removed their dead letter from its queue. The arguments are columns of
-- leat_core.forwards. The queue's policy cannot tell this, because it may have changed since.
--
-- Nothing in the log says that a dead letter was kept. So unless a short look into its queue finds it, the search for its
-- removal goes on until the events are 10 seconds younger than the forward, like the search for the end of a message's history.
create function leat_core.moving_forwards(sources integer[], parents bigint[], places bigint[], deaths timestamptz[], out moved integer[])
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
declare
    unknown  integer[];
    distance bigint := 64;
    removals record;
begin
    moved := '{}';
    unknown := array(
        select n
        from generate_subscripts(parents, 1) n
        where (
            select parents[n] = any (r.ids)
            from leat.queue_runs r
            where r.channel_id = sources[n] and r.state = $DEAD and r.first_id <= parents[n]
              and r.first_id > parents[n] - leat_core.mixed_width() -- until a vacuum, the index has all dead letters that have left
            order by r.first_id desc
            limit 1) is not true);
    while unknown <> '{}' loop
        select array_agg(m.n) as all_found, array_agg(m.n) filter (where m.at = deaths[m.n]) as by_forward into removals
        from leat_core.mentions_near('message.redriven', sources, parents, places, unknown, distance) m;
        moved := moved || removals.by_forward;
        unknown := array(
            select unnest(f.indexes)
            from (
                select places[u.n] as place, array_agg(u.n) as indexes
                from (select unnest(unknown) except select unnest(removals.all_found)) u (n)
                group by 1
            ) f
            cross join lateral leat_core.event(f.place) forward
            cross join lateral leat_core.next_event(f.place + distance) beyond
            where beyond.at < forward.at + interval '10 s');
        distance := 4 * distance;
    end loop;
end
$$;
