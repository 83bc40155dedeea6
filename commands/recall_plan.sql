-- The plan of a recall says which of the selected messages are left out. The dry run and the real run both make it once,
-- and pass it to leat_core.republish page by page.
--
-- A recall compares messages by their first run. A copy along a link or by a republish has the first run of its parent.
-- A dead letter that is forwarded, redriven or corrected is a new message, and so its own first run, unless it returns to
-- a channel where it was before. So two failures of one origin that share a dead-letter queue are two messages.

create function leat_core.is_recall(r leat.republishes) returns boolean
language sql immutable as $$
    select num_nonnulls(r.acked_by, r.listed, r.again, r.skip_recalled) > 0
$$;

-- Returns the first run of each message, its oldest ancestor, and the ID with which it first entered its channel. A message that has
-- left the log has no parent.
create function leat_core.first_runs(ids bigint[]) returns table (id bigint, first_run bigint, root bigint, entered bigint)
language plpgsql stable set search_path = '' set jit = off set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    members  bigint[];  -- the messages and their ancestors, in ascending order, so that a parent precedes its children
    parents  bigint[];  -- first their IDs, and then their indexes in members
    channels integer[];
    failed   boolean[];
    firsts   bigint[];
    roots    bigint[];
    entries  bigint[];
    earlier  integer;
begin
    -- Each step reads a whole generation. The union ends the climb at a message that is known, so many runs of one
    -- message do not each read all earlier ones.
    with recursive family (id, parent, channel, failed) as (
        select null::bigint, unnest(ids), null::integer, null::boolean
        union (
            with unread as (select distinct f.parent as id from family f where f.parent is not null)
            select u.id, a.parent, a.channel_id, a.failed
            from unread u full join leat_core.arrivals(null, array(select u.id from unread u order by 1)) a on a.id = u.id)
    )
    select array_agg(f.id), array_agg(f.parent), array_agg(f.channel), array_agg(f.failed) into members, parents, channels, failed
    from (select * from family f where f.id is not null order by f.id) f;
    parents := array(select width_bucket(p, members) from unnest(parents) p);

    for i in 1 .. cardinality(parents) loop
        earlier := parents[i];
        while earlier is not null and channels[earlier] is distinct from channels[i] loop
            earlier := parents[earlier];
        end loop;
        firsts[i] := coalesce(firsts[case when failed[i] then earlier else parents[i] end], members[i]);
        entries[i] := coalesce(entries[earlier], members[i]);
        roots[i] := coalesce(roots[parents[i]], members[i]);
    end loop;
    return query select u.id, firsts[n], roots[n], entries[n] from unnest(ids) u (id), width_bucket(u.id, members) n;
end
$$;

-- Returns the kind of the event with which each of these messages has left a queue. It has no row for a message that is still
-- there. ids must be ascending. The events close to a message are in the index events_batches, and the others in events_late.
create function leat_core.endings(queue integer, ids bigint[]) returns table (id bigint, kind leat.event_kind)
language plpgsql stable as $$ -- runs under its callers' settings
#variable_conflict use_column
declare
    near int8multirange := (select range_agg(int8range(i.id, i.id + 16384)) from unnest(ids) i (id));
begin
    if near is null then
        return;
    end if;
    return query
    select l.id, l.kind
    from (
        select distinct on (m.id) m.id, e.kind
        from leat_core.walk(format($q$
            with events as not materialized (
                select e.position, e.kind, e.message_ids, e.message_ranges from leat_core.events_in($1, $2) e
                where e.channel_id = %s and e.message_ids is not null
                  and e.kind in ('message.acked', 'message.discarded', 'message.purged', 'message.expired', 'message.redriven', 'message.recovered') -- kinds: leaves + message.recovered
            )
            select e.*
            from unnest($3 * int8multirange(int8range($1, $2))) r (range)
            cross join lateral (select * from events e where e.position >= lower(r.range) and e.position < upper(r.range) offset 0) e
            union all
            select e.*
            from (values (0), (4096), (1048576)) w (spread)
            cross join lateral unnest((select range_agg(int8range(lower(n) - w.spread, upper(n) + w.spread)) from unnest($3) n)) r (range)
            cross join lateral (
                select * from events e
                where leat_core.spread(e.position, e.message_ids, e.message_ranges) = w.spread
                  and e.message_ids[1] >= lower(r.range) and e.message_ids[1] < upper(r.range)
                offset 0
            ) e
            union all
            select * from events e where leat_core.spread(e.position, e.message_ids, e.message_ranges) = -1
        $q$, queue), leat_core.parts(lower(near)), near) e (position bigint, kind leat.event_kind, message_ids bigint[], message_ranges int8multirange)
        cross join lateral (
            select i.id from unnest(e.message_ids) i (id) where ids[width_bucket(i.id, ids)] = i.id
            union all
            select unnest(ids[width_bucket(lower(r) - 1, ids) + 1:width_bucket(upper(r) - 1, ids)]) from unnest(e.message_ranges) r
        ) m (id)
        order by m.id, e.position desc
    ) l
    where l.kind <> 'message.recovered'; -- it had expired into the dead letters
end
$$;

-- Returns the channels that the copies of a republish may reach.
create function leat_core.destinations(r leat.republishes) returns integer[]
language sql stable as $$
    with recursive reached (id) as (
        select r.target_id
        union
        select l.target_id from reached c join leat.links l on l.source_id = c.id where r.skip_links is null
    )
    select array_agg(c.id) from reached c
$$;

-- Returns the copies that republishes have made in some channels after a position. Those of a recall with again are marked.
--
-- Each page of a recall calls it. leat_core.rare_log would read all earlier pages in the partition, whereas the row
-- comparison starts the scan of the index events_rare at the position.
create function leat_core.republished_into(channels integer[], after bigint)
returns table (id bigint, origin bigint, channel_id integer, queued boolean, marked boolean)
language sql stable as $$
    select unnest(e.message_ids), unnest(e.origin_ids), e.channel_id, e.stream_offset is null, e.marked
    from leat_core.walk($q$
        select jsonb_array_elements_text(routed.data -> 'to')::bigint
        from unnest($3) source (id)
        cross join lateral (
            select e.data from leat_core.events_in($1, $2) e
            where e.kind = 'message.routed' and leat_core.is_rare(e.kind, e.data)
              and (e.channel_id, e.position) >= (source.id, $1) and e.channel_id <= source.id
            offset 0
        ) routed
    $q$, leat_core.parts(after, null, '{message.routed}'), array(select distinct x.source_id from leat.republishes x)) copied (place bigint)
    cross join lateral (select e.*, e.data ? 'recall' as marked from leat_core.event(copied.place) e offset 0) e
    where e.channel_id = any (channels)
$$;

-- Returns the selected messages of a recall in their order. waits_in has the queues in which a run of the message is ready,
-- delayed or in flight, or into which another republish has copied it since this one started. verdict is null, or one of:
--
--   superseded  a later run is selected too, and is copied instead; streams get every run, unless the copies are marked
--   waiting     waits_in has the target
--   recalled    an earlier recall has run it again in the target, or behind it if that is an exchange. A copy that was purged or has
--               expired does not count
--
-- It is not stable, because it has to see the views of a rebuild that ends while it runs, as leat_core.need_views does.
create function leat_core.plan_recall(r leat.republishes, ids bigint[])
returns table (place bigint, id bigint, first_run bigint, verdict text, waits_in integer[])
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    channels      integer[] := leat_core.destinations(r);
    exchange      boolean := (select c.kind = 'exchange' from leat.channels c where c.id = r.target_id);
    reaches_queue boolean := exists (select from leat.channels c where c.id = any (channels) and c.kind = 'queue');
    chosen        record;
    family        bigint[]; -- the origins that other runs of the selected messages have, apart from later corrections
    others        record;
begin
    if reaches_queue then
        perform leat_core.need_views();
    end if;
    r.next := r.first;
    r.after_id := 0;
    with selected as materialized (
        select m.place, m.id, m.origin from leat_core.republished(r, r.last, null, ids) m where m.wanted and m.origin is not null
    )
    select array_agg(m.place) as places, array_agg(m.id) as ids, array_agg(f.first_run) as first_runs,
        array_agg(m.origin) || array_agg(f.root) filter (where f.root <> m.origin) as origins
    into chosen
    from selected m full join leat_core.first_runs(array(select s.id from selected s)) f on f.id = m.id; -- a full join prevents a nested loop plan
    if chosen.ids is null then
        return;
    end if;
    family := array(select distinct unnest(chosen.origins) order by 1);

    with copies as materialized (
        select * from leat_core.republished_into(channels, family[1]) c where c.origin >= family[1]
    ), marked as materialized (
        select * from copies c where c.marked and (exchange or c.channel_id = r.target_id)
    ), withdrawn as materialized (
        select e.id
        from (select c.channel_id, array_agg(c.id order by c.id) as ids from marked c where c.queued group by 1) q, leat_core.endings(q.channel_id, q.ids) e
        where e.kind in ('message.purged', 'message.expired') -- kinds: leaves - message.acked - message.discarded - message.redriven
    ), candidates as materialized (
        select c.id, c.origin, null::integer as queue from marked c where c.id not in (select w.id from withdrawn w)
        union all
        select c.id, c.origin, c.channel_id from copies c where c.queued and c.id > nullif(r.id, 0)
        union all
        select m.id, m.origin, q.channel_id
        from (
            select q.channel_id, q.ids, q.origins from leat.queue_runs q where q.channel_id = any (channels) and q.state <= $DELAYED
            union all
            select q.channel_id, q.ids, q.origins from leat.queue_runs q where q.channel_id = any (channels) and q.state = $IN_FLIGHT and q.first_id > 0
            union all
            select u.channel_id, u.ids, u.origins from leat.unplaced u where u.channel_id = any (channels) and u.state <= $DELAYED
        ) q
        cross join lateral (select unnest(q.ids), unnest(coalesce(q.origins, q.ids))) m (id, origin)
        where case
            when family[width_bucket(m.origin, family)] = m.origin then true
            -- Any newer message may be a correction. In the queue where a message was acked, that can only follow a copy of it.
            when r.acked_by is null or q.channel_id <> r.source_id then m.origin > family[1]
            else m.origin > (select min(c.id) from copies c where family[width_bucket(c.origin, family)] = c.origin) end
    )
    select array_agg(o.id) as ids, array_agg(o.queue) as queues into others
    from candidates o
    where case when family[width_bucket(o.origin, family)] = o.origin then true else o.origin in (
        select a.id
        from leat_core.arrivals(null, array(select distinct c.origin from candidates c where family[width_bucket(c.origin, family)] <> c.origin order by 1)) a
        where a.failed) end;

    return query
    select m.place, m.id, m.first_run, case
            when (reaches_queue or r.again) and m.id < max(m.id) over (partition by m.first_run) then 'superseded'
            when r.target_id = any (o.queues) then 'waiting'
            when m.id < o.recalled then 'recalled' end, o.queues
    from unnest(chosen.places, chosen.ids, chosen.first_runs) m (place, id, first_run)
    left join (
        select f.first_run, array_agg(x.queue) filter (where x.queue is not null) as queues, max(x.id) filter (where x.queue is null) as recalled
        from unnest(others.ids, others.queues) x (id, queue)
        full join leat_core.first_runs(array(select distinct unnest(others.ids))) f on f.id = x.id
        group by 1
    ) o on o.first_run = m.first_run
    order by 1, 2;
end
$$;

-- Returns an object with the first runs that republishes have queued since a position, and for each a list of those queues.
create function leat_core.queued_since(r leat.republishes, after bigint) returns jsonb
language sql stable as $$
    with copies as materialized (select * from leat_core.republished_into(leat_core.destinations(r), after) c where c.queued)
    select jsonb_object_agg(g.first_run, g.queues)
    from (
        select f.first_run, array_agg(c.channel_id) as queues
        from copies c full join leat_core.first_runs(array(select x.id from copies x)) f on f.id = c.id
        group by 1
    ) g
$$;

-- Returns how full each queue with a limit would be with its copies, where 1 is the limit. destinations is that of
-- leat_core.republish. An empty queue that evicts has room for any one message.
create function leat_core.fill_levels(destinations jsonb) returns table (name text, evicts boolean, level numeric)
language plpgsql as $$ -- runs under its callers' settings
declare
    queue record;
begin
    for queue in
        select c.id, c.name, c.overflow <> 'reject' as evicts, c.limit_messages, c.limit_bytes, d.copies, d.bytes
        from jsonb_each(destinations) e
        cross join lateral jsonb_to_record(e.value) d (copies bigint, bytes bigint)
        join leat.channels c on c.name = e.key and c.deleted_at is null
        where c.limit_messages + c.limit_bytes > 0 and d.copies > 0
    loop
        perform leat_core.need_views();
        return query
        select queue.name, queue.evicts, case
            when queue.evicts and s.messages = 1 then 0
            else greatest(s.messages / nullif(queue.limit_messages, 0), s.bytes / nullif(queue.limit_bytes, 0)) end
        from (
            select coalesce(sum(z.messages), 0) + queue.copies, coalesce(sum(z.bytes), 0) + queue.bytes from leat.queue_sizes z where z.channel_id = queue.id
        ) s (messages, bytes);
    end loop;
end
$$;
