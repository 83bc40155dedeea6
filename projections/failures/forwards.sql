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

-- Follows the lineage of messages back through forwards and operators' redrives, and returns the forwards. The arrays have an element for
-- each: the message, the number of steps to it, the queues that it left and entered, its dead letter, and its position. The search ends
-- before it would go round a retry loop, and where all earlier deaths were of the same queue and reason. It also ends at a forward out
-- of a queue with the name back_to. If that is null, it looks only for the last forward into the messages' own queue. With past_itself, it
-- goes on past those that this queue has made to itself.
create function leat_core.walk_forwards(
    queue integer, ids bigint[], queued boolean, back_to text, past_itself boolean,
    out messages bigint[], out steps integer[], out sources integer[], out targets integer[], out parents bigint[], out places bigint[]
)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    whole     boolean := back_to is not null;
    walkers   bigint[] := ids;
    ancestors bigint[] := ids;
    laps      int4multirange[]; -- the queues that each search has passed since the last redrive
begin
    for step in 1 .. 1000 loop -- retention keeps no more ancestors
        with arrived as materialized (
            select m.id, m.parent, a.routed, a.channel_id as target, e.channel_id as source, e.forwarded, e.is_last, a.died_one_way
            from (
                select a.channel_id, a.routed, a.headers ? 'leat-deaths' and a.headers #> '{leat-deaths,1}' is null as died_one_way,
                    array_agg(a.id) as ids, array_agg(a.parent) as parents
                from leat_core.arrivals(case when step = 1 then queue end, array(select distinct unnest(ancestors) order by 1), retained => queued) a
                where a.routed is not null
                group by 1, 2, 3
            ) a
            cross join lateral (
                select e.channel_id, e.data ->> 'cause' = 'dead_letter' as forwarded, coalesce(c.name = back_to, a.channel_id = queue) as is_last
                from leat_core.event(a.routed) e
                cross join lateral (select c.kind, c.name from leat.channels c where c.id = e.channel_id offset 0) c
                where e.data ->> 'cause' in ('dead_letter', 'redrive') and c.kind = 'queue' -- a replication point parks with the cause dead_letter
                offset 0
            ) e
            cross join lateral unnest(a.ids, a.parents) m (id, parent)
        ), joined as materialized ( -- a full join prevents a nested loop plan
            select w.id as message, a.*, coalesce(w.lap, '{}') + int4multirange(int4range(a.target, a.target, '[]')) as lap
            from unnest(walkers, ancestors, laps) w (id, ancestor, lap)
            full join arrived a on a.id = w.ancestor
        ), judged as (
            select j.*, j.forwarded and (whole or j.target = queue) and (step = 1 or not j.lap @> j.source) as wanted,
                case
                    when not j.forwarded then true
                    when j.died_one_way then false
                    when j.source = queue and j.target = queue then past_itself
                    else not (j.is_last or j.lap @> j.source)
                end as goes_on
            from joined j
            where j.id is not null
        )
        select messages || array_agg(j.message) filter (where j.wanted), steps || array_agg(step) filter (where j.wanted),
            sources || array_agg(j.source) filter (where j.wanted), targets || array_agg(j.target) filter (where j.wanted),
            parents || array_agg(j.parent) filter (where j.wanted), places || array_agg(j.routed) filter (where j.wanted),
            array_agg(j.message) filter (where j.goes_on), array_agg(j.parent) filter (where j.goes_on),
            array_agg(case when j.forwarded then j.lap end) filter (where j.goes_on)
        into messages, steps, sources, targets, parents, places, walkers, ancestors, laps
        from judged j;
        exit when walkers is null;
    end loop;
end
$$;

-- Returns those messages of a queue that another queue has forwarded to it, also if they have been away since, and an operator has sent
-- them back. source is that queue, parent is its dead letter, routed is the position of the forward, and cause is the data of
-- message.dead_lettered. With back_to, it returns a row for each forward since a message left that queue, or else for all in its lineage.
-- step grows with their age. past_itself is that of leat_core.walk_forwards.
-- queued says that the messages are still in the queue. Otherwise it may miss some that are older than the log's retention.
create function leat_core.forwards(queue integer, ids bigint[], queued boolean, back_to text default null, past_itself boolean default false)
returns table (id bigint, step integer, source integer, target integer, parent bigint, routed bigint, died_at timestamptz, cause jsonb)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_column
declare
    copies   bigint[];
    steps    integer[];
    sources  integer[];
    targets  integer[];
    parents  bigint[];
    places   bigint[];
    missing  integer[]; -- the indexes of the copies whose death has not been found yet
    settled  integer[];
    distance bigint;
    death    record;
begin
    select w.* into copies, steps, sources, targets, parents, places from leat_core.walk_forwards(queue, ids, queued, back_to, past_itself) w;
    missing := leat_core.series(coalesce(cardinality(copies), 0));
    foreach distance in array '{64, 512, 4096, 32768, 262144, 10000000}'::bigint[] loop
        exit when missing = '{}';
        settled := '{}';
        for death in select * from leat_core.mentions_near('message.dead_lettered', sources, parents, places, missing, -distance) loop
            id := copies[death.n];
            step := steps[death.n];
            source := sources[death.n];
            target := targets[death.n];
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

-- Returns the forwards in the lineage of queued messages, and says which of them are undone if an operator sends the messages to the
-- channel destination. Those are the ones whose step is at most depth:
--
-- - Without a destination, a message returns to the queue that has forwarded it. Forwards of its queue to itself do not count as that.
-- - If the destination has forwarded the message, or an earlier queue of that name, all forwards since then are undone.
-- - Otherwise the message goes back to its first failure. What has expired before that may have come from a delay queue, whose
--   forward is a part of its route. If waiting is true, the message waits in an error queue, so the forward into that is always undone.
--
-- own marks the last forward from another queue into the message's queue, and kept says that the source has kept its dead letter.
create function leat_core.forwards_to_undo(queue integer, ids bigint[], destination text, waiting boolean)
returns table (id bigint, step integer, depth integer, own boolean, kept boolean, source integer, name text, gone boolean, parent bigint,
    died_at timestamptz, cause jsonb)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_column
begin
    return query
    with forwards as materialized (
        select f.*, c.name::text collate "default" as name, c.deleted_at is not null as gone, row_number() over () as n,
            f.step = min(f.step) filter (where f.target = queue and f.source <> queue) over (partition by f.id) as own
        from leat_core.forwards(queue, ids, queued => true, back_to => destination, past_itself => true) f
        cross join lateral (select c.name, c.deleted_at from leat.channels c where c.id = f.source offset 0) c
    ), moved as materialized (
        select unnest(leat_core.moving_forwards(array_agg(f.source order by f.n), array_agg(f.parent order by f.n),
            array_agg(f.routed order by f.n), array_agg(f.died_at order by f.n))) as n
        from forwards f
    )
    select f.id, f.step,
        coalesce(min(f.step) filter (where f.name = destination) over w,
            max(f.step) filter (where f.cause ->> 'reason' <> 'expired' or f.own and waiting) over w, 0),
        f.own is true, v.n is null, f.source, f.name, f.gone, f.parent, f.died_at, f.cause
    from forwards f
    full join moved v on v.n = f.n -- a full join prevents a nested loop plan
    window w as (partition by f.id);
end
$$;
