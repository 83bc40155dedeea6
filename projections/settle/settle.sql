-- Unpacks the array arguments of leat_core.ack_many into one row per group: the message ids that one caller acks from
-- one delivery. The planner inlines this function.
create function leat_core.ack_groups(channels integer[], deliveries bigint[], starts integer[], message_ids bigint[])
returns table (channel integer, delivery bigint, start integer, upto integer, ids bigint[])
language sql immutable as $$
    select u.*, message_ids[u.start:u.upto]
    from (
        select unnest(channels), unnest(deliveries), unnest(starts), unnest(starts[2:] || (cardinality(message_ids) + 1)) - 1
    ) u (channel, delivery, start, upto)
    offset 0
$$;

-- Acks messages for many callers and queues. The input is in groups, each with the messages of one delivery that one
-- caller acks. The ids of group i are in message_ids, in ascending order, from starts[i] to the start of the next
-- group. Groups with the same channel and actor must be adjacent. Set fifo if any channel may be a FIFO queue. If wait
-- is false, each lock wait is limited to 100 ms.
--
-- The statuses result is null if all messages were settled. Otherwise it has a status per message: 0 settled, 1 not in
-- flight under this receipt (leat_core.receipt_outcome tells why). The freed result is true if further messages of a
-- FIFO key may now be ready.
create function leat_core.ack_many(
    channels    integer[],
    actors      text[],
    deliveries  bigint[],
    starts      integer[],
    message_ids bigint[],
    fifo        boolean,
    wait        boolean,
    out statuses smallint[],
    out freed    boolean
)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_mergejoin = off as $$
declare
    whole    record;
    cut      record;
    rest     record;
    acked    bigint[] := message_ids;
    done     text;
begin
    if not wait then
        done := set_config('lock_timeout', '100ms', true);
    end if;
    if not fifo and cardinality(message_ids) = 1 then
        -- If the message has a run to itself, simple statements are enough.
        lock table leat.views_alive in access share mode; -- before the other tables, as leat_core.lose_views does
        delete from leat.queue_runs r
        where r.delivery = ack_many.deliveries[1] and r.state = $IN_FLIGHT and r.channel_id = channels[1] and not r.fifo and r.ids = message_ids
          and coalesce(r.due_at > clock_timestamp(), false); -- coalesce keeps the planner off the index runs_due
        if found then
            done := leat_core.fence();
            insert into leat.events (kind, channel_id, actor, delivery, message_ids)
            values ('message.acked', channels[1], actors[1], deliveries[1], message_ids);
            return;
        end if;
    end if;
    if fifo then
        -- Check that the queue views are available before locking the FIFO keys, for two reasons. The check locks
        -- leat.views_alive first, as leat_core.lose_views does, which avoids a deadlock. And if a rebuild finished just
        -- after lock_lanes had found nothing to lock, messages would be settled without the locks of their FIFO keys.
        perform leat_core.need_views();
        perform leat_core.lock_lanes(deliveries, message_ids);
    end if;

    -- Consumers mostly ack in delivery order. That covers whole runs, which this statement deletes, and perhaps a
    -- prefix of one more run, which the next statement cuts off.
    with known as materialized ( -- this CTE comes first, so that leat.views_alive is locked before the other tables
        select exists (select from leat.views_alive) as alive
    ), deleted as (
        delete from leat.queue_runs r
        using leat_core.ack_groups(channels, ack_many.deliveries, starts, message_ids) a
        where r.delivery = any (ack_many.deliveries) and r.state = $IN_FLIGHT and coalesce(r.due_at > clock_timestamp(), false)
          and r.delivery = a.delivery and r.channel_id = a.channel
          -- Check that all ids of the row are acked. The ids of different FIFO keys interleave, so they need a
          -- containment test. In standard queues, comparing a slice is cheaper.
          and (r.ids = a.ids[width_bucket(r.first_id, a.ids):width_bucket(r.first_id, a.ids) + cardinality(r.ids) - 1] or r.fifo and r.ids <@ a.ids)
        returning a.start, a.upto, r.ids, r.fifo, r.channel_id, r.routing_key
    )
    select (select k.alive from known k) as alive, cardinality(message_ids) - coalesce(sum(cardinality(d.ids)), 0) as missing,
        array_agg(d.channel_id) filter (where d.fifo) as channels,
        array_agg(d.routing_key) filter (where d.fifo) as keys,
        array_agg(cardinality(d.ids)) filter (where d.fifo) as counts,
        case when sum(cardinality(d.ids)) < cardinality(message_ids) then
            array(select p.start + width_bucket(unnest(p.ids) - 1, message_ids[p.start:p.upto]) from deleted p) end as places
    into whole
    from deleted d;

    if whole.missing > 0 then
        for cut in
            update leat.queue_runs r
            set first_id = r.ids[p.size + 1], ids = r.ids[p.size + 1:], origins = r.origins[p.size + 1:], keys = r.keys[p.size + 1:]
            from leat_core.ack_groups(channels, ack_many.deliveries, starts, message_ids) a
            cross join lateral (
                select o.ctid as tid, cardinality(a.ids) + 1 - width_bucket(o.first_id, a.ids) as size, a.ids[width_bucket(o.first_id, a.ids):] as ids
                from leat.queue_runs o
                where o.delivery = a.delivery and o.state = $IN_FLIGHT and o.channel_id = a.channel and coalesce(o.due_at > clock_timestamp(), false)
                  and o.first_id <= message_ids[a.upto] and o.ids[cardinality(o.ids)] > message_ids[a.upto]
                offset 0
            ) p
            -- Check the row again, because it may have changed while this statement waited for its lock.
            where r.ctid = p.tid and r.ids[:p.size] = p.ids and cardinality(r.ids) > p.size and coalesce(r.state = $IN_FLIGHT and r.delivery = a.delivery, false)
            returning p.size, array(select generate_series(a.upto - p.size + 1, a.upto)) as places, r.fifo, r.channel_id, r.routing_key
        loop
            whole.missing := whole.missing - cut.size;
            whole.places := whole.places || cut.places;
            if cut.fifo then
                whole.channels := whole.channels || cut.channel_id;
                whole.keys := whole.keys || cut.routing_key;
                whole.counts := whole.counts || cut.size;
            end if;
        end loop;
    end if;

    if whole.missing = 0 then
        done := leat_core.fence();
        insert into leat.events (kind, channel_id, actor, delivery, message_ids)
        select 'message.acked', channels[g.low], actors[g.low], case when g.low = g.high then deliveries[g.low] end,
            message_ids[starts[g.low]:coalesce(starts[g.high + 1] - 1, cardinality(message_ids))]
        from (select min(n), max(n) from (select generate_subscripts(starts, 1) as n) u group by channels[n], actors[n]) g (low, high);
    else
        if not whole.alive then
            perform leat_core.need_views();
        end if;
        select r.* into rest
        from leat_core.ack_remaining(channels, actors, deliveries, starts, message_ids, whole.places) r;
        whole.channels := whole.channels || rest.of_channels;
        whole.keys := whole.keys || rest.keys;
        whole.counts := whole.counts || rest.counts;
        acked := rest.ids;
        statuses := rest.statuses;
    end if;
    if whole.keys is not null then
        if exists (select from leat.circuits c where c.channel_id = any (whole.channels)) then
            perform leat_core.leave_circuits(clock_timestamp(), whole.channels, whole.keys,
                (select range_agg(int8range(a, a, '[]')) from unnest(acked) a), true, null);
            freed := true;
        end if;
        freed := leat_core.free_lanes(clock_timestamp(), whole.channels, whole.keys, whole.counts) or freed;
    end if;
end
$$;

-- The slow path of leat_core.ack_many, for acks that cover only part of a run, or whose messages are not in flight. The
-- "settled" argument has the indexes into message_ids that the fast path has handled. Removes the other messages from
-- their runs, and appends the ack events for both paths. Returns the statuses, the ids of all acked messages, and the
-- FIFO keys of those that it removed itself.
create function leat_core.ack_remaining(
    channels    integer[],
    actors      text[],
    deliveries  bigint[],
    starts      integer[],
    message_ids bigint[],
    settled     integer[],
    out statuses    smallint[],
    out ids         bigint[],
    out of_channels integer[],
    out keys        text[],
    out counts      integer[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    now_   timestamptz := clock_timestamp();
    groups integer[] := array(select width_bucket(n, starts) from generate_subscripts(message_ids, 1) n order by n);
    taken  integer[];
begin
    perform leat_core.lock_receipts(channels, deliveries, message_ids);
    with held as materialized (
        select r.ctid as tid, r.*
        from leat.queue_runs r
        where r.delivery = any (ack_remaining.deliveries) and r.state = $IN_FLIGHT and coalesce(r.due_at > now_, false) and r.channel_id = any (channels)
          and (cardinality(message_ids) > 100 or r.ids && message_ids)
    ), asked as materialized (
        select min(u.n) as n, channels[groups[u.n]] as channel, deliveries[groups[u.n]] as delivery, message_ids[u.n] as id
        from (select generate_subscripts(message_ids, 1) except select unnest(settled)) u (n)
        group by 2, 3, 4
    ), listed as materialized (
        select h.tid, i.id, i.n as place, h.origins[i.n] as origin, h.keys[i.n] as key, a.n
        from held h
        cross join lateral unnest(h.ids) with ordinality i (id, n)
        left join asked a on a.channel = h.channel_id and a.delivery = h.delivery and a.id = i.id
    ), left_over as materialized (
        select l.tid, count(l.n) as hits, array_agg(l.id order by l.place) filter (where l.n is null) as ids,
            array_agg(l.origin order by l.place) filter (where l.n is null and l.origin is not null) as origins,
            array_agg(l.key order by l.place) filter (where l.n is null and l.key is not null) as keys
        from listed l
        group by l.tid
    ), deleted as (
        delete from leat.queue_runs r
        using left_over o
        where r.ctid = o.tid and o.ids is null
        returning o.tid
    ), updated as (
        update leat.queue_runs r
        set ids = o.ids, first_id = o.ids[1], origins = o.origins, keys = o.keys
        from left_over o
        where r.ctid = o.tid and o.hits > 0 and o.ids is not null
        returning o.tid
    )
    select array_agg(l.n), array_agg(h.channel_id) filter (where h.fifo), array_agg(h.routing_key) filter (where h.fifo),
        array_agg(1) filter (where h.fifo)
    into taken, of_channels, keys, counts
    from listed l
    join held h on h.tid = l.tid
    where l.n is not null
      and l.tid in (select d.tid from deleted d union all select u.tid from updated u);
    settled := settled || taken;

    perform leat_core.fence();
    insert into leat.events (at, kind, channel_id, actor, delivery, message_ids)
    select now_, 'message.acked', channels[groups[s.n]], actors[groups[s.n]],
        case when min(deliveries[groups[s.n]]) = max(deliveries[groups[s.n]]) then min(deliveries[groups[s.n]]) end,
        array_agg(message_ids[s.n] order by s.n)
    from unnest(settled) s (n)
    group by 3, 4;
    ids := array(select message_ids[s.n] from unnest(settled) s (n));
    statuses := array(
        select (s.n is null)::integer::smallint
        from generate_subscripts(message_ids, 1) u (n)
        left join unnest(settled) s (n) on s.n = u.n
        order by u.n);
end
$$;

-- Locks the runs that have messages in flight under these receipts, so that later statements see their latest committed
-- state and no other transaction can change them.
create function leat_core.lock_receipts(channels integer[], deliveries bigint[], message_ids bigint[]) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    lock_all boolean := cardinality(message_ids) > 100; -- for many messages, it is cheaper to lock all rows of the deliveries
    locked   tid[];
begin
    loop
        locked := array(
            select r.ctid
            from leat.queue_runs r
            where r.delivery = any (lock_receipts.deliveries) and r.state = $IN_FLIGHT and r.channel_id = any (channels)
              and (lock_all or r.ids && message_ids)
            order by r.delivery, r.first_id
            for update);
        -- While the statement waited for a lock, another transaction may have put the messages into other rows of
        -- leat.queue_runs.
        exit when not exists (
            select from leat.queue_runs r
            where r.delivery = any (lock_receipts.deliveries) and r.state = $IN_FLIGHT and r.channel_id = any (channels)
              and (lock_all or r.ids && message_ids) and (r.ctid in (select unnest(locked))) is not true);
    end loop;
end
$$;

-- Locks messages in flight under these receipts, and splits their runs so that they have no other messages. Returns
-- these runs, and a status for each message: 0 locked, 1 not in flight under this receipt. leat_core.receipt_outcome
-- tells what became of such a message.
create function leat_core.hold_receipts(
    now_        timestamptz,
    queue       integer,
    fifo        boolean,
    deliveries  bigint[],
    message_ids bigint[],
    out runs     tid[],
    out statuses smallint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    found_ record;
begin
    if fifo then
        perform leat_core.lock_lanes(deliveries, message_ids);
    end if;
    perform leat_core.lock_receipts(array[queue], deliveries, message_ids);
    -- For a join, the planner would compare each run with each message. With "is true", it hashes the messages.
    select coalesce(array_agg(distinct r.ctid), '{}') as runs, range_agg(int8range(i.id, i.id, '[]')) as ids,
        array_agg(r.delivery) as deliveries, array_agg(i.id) as message_ids
    into found_
    from leat.queue_runs r
    cross join lateral unnest(r.ids) i (id)
    where r.delivery = any (hold_receipts.deliveries) and r.state = $IN_FLIGHT and r.channel_id = queue
      and (cardinality(hold_receipts.message_ids) > 100 or r.ids && hold_receipts.message_ids)
      and coalesce(r.due_at > now_, false) -- coalesce keeps the planner off the index runs_due
      and ((r.delivery, i.id) in (select u.* from unnest(hold_receipts.deliveries, hold_receipts.message_ids) u)) is true;
    runs := leat_core.split_runs(found_.runs, found_.ids);
    statuses := array(
        select (((u.delivery, u.id) in (select f.* from unnest(found_.deliveries, found_.message_ids) f)) is not true)::integer::smallint
        from unnest(hold_receipts.deliveries, hold_receipts.message_ids) with ordinality u (delivery, id, n)
        order by u.n);
end
$$;
