-- The processing timeout of a queue is an upper bound on leases: neither a claim nor an extension reaches beyond it.
-- So the sweeper finds these attempts as it finds all expired leases.

-- Extends the leases of locked messages to the deadline "until", capped by their processing timeout. The "running"
-- array gives, per receipt, how long a handler has had the message; null means since delivery. The locked runs
-- and receipt statuses come from leat_core.hold_receipts. Returns each receipt's lease deadline. For a receipt
-- that is not in flight, a past deadline means that it has timed out.
--
-- The cap does not shorten a current lease, except to one timeout from now. This matters after a slow commit: the
-- timeout may have passed before the message reached the consumer, so that lease is all the time it gets.
create function leat_core.extend_to_timeout(
    channel        leat.channels,
    now_           timestamptz,
    actor          text,
    until          timestamptz,
    deliveries     bigint[],
    message_ids    bigint[],
    running        interval[],
    runs           tid[],
    statuses       smallint[],
    out lease_ends timestamptz[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    part    record;
    granted jsonb; -- current lease deadlines by message id; a join might compare every receipt with every message
begin
    select jsonb_object_agg(i.id, r.due_at) into granted
    from leat.queue_runs r
    cross join lateral unnest(r.ids) i (id)
    where r.ctid = any (runs);
    lease_ends := array(
        with delivered as materialized (
            select d.delivery, (select e.at from leat_core.event(d.delivery) e) as at
            from (select distinct u.delivery from unnest(deliveries) u (delivery)) d
        )
        select least(until, now_ + channel.processing_timeout,
            greatest(coalesce(now_ - u.running, d.at) + channel.processing_timeout, (granted ->> u.id::text)::timestamptz))
        from unnest(deliveries, message_ids, running) with ordinality u (delivery, id, running, n)
        join delivered d on d.delivery = u.delivery
        order by u.n);
    for part in
        select u.ends, array_agg(u.delivery) as deliveries, array_agg(u.id) as ids
        from unnest(deliveries, message_ids, statuses, lease_ends) u (delivery, id, status, ends)
        where u.status = 0 and u.ends > now_ -- an expired lease is not restarted after its timeout
        group by 1
        order by 1
    loop
        perform leat_core.move_runs(now_, 'message.extended', channel.id, actor,
            (leat_core.hold_receipts('-infinity', channel.id, false, part.deliveries, part.ids)).runs, part.ends);
    end loop;
end
$$;

-- Fails the messages of locked runs whose leases are over. Attempts that have lasted as long as the processing timeout
-- get the error class ProcessingTimeout. Runs do not record when a handler began, so this counts from the delivery. The
-- caller has locked the FIFO keys in leat.lanes.
create function leat_core.end_leases(channel leat.channels, now_ timestamptz, runs tid[]) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    overdue tid[] := '{}';
begin
    if channel.processing_timeout > '0' then
        overdue := array(
            select r.ctid
            from leat.queue_runs r
            where r.ctid = any (runs) and (r.due_at >= (select e.at from leat_core.event(r.delivery) e) + channel.processing_timeout) is true);
    end if;
    if overdue <> '{}' then
        runs := array(select unnest(runs) except select unnest(overdue));
        if channel.mode = 'fifo' then
            -- Release the later messages of the key, which are still leased while they wait for a handler, so that they
            -- cannot overtake the one that timed out.
            perform leat_core.move_runs(now_, 'message.released', channel.id, 'leat', array(
                select distinct later.tid
                from leat.queue_runs r
                cross join lateral (
                    select o.ctid as tid
                    from leat.queue_runs o
                    where o.delivery = r.delivery and o.state = $IN_FLIGHT and (o.routing_key = r.routing_key and o.due_at > now_) is true
                    for update
                ) later
                where r.ctid = any (overdue)), data => '{"mark": "sent"}');
        end if;
        perform leat_core.fail_runs(channel, now_, 'message.lease_expired', 'leat', null, jsonb_build_object('errorClass', 'ProcessingTimeout',
            'detail', format('the attempt reached the processing timeout of %s s', trim_scale(extract(epoch from channel.processing_timeout)))), overdue);
    end if;
    perform leat_core.fail_runs(channel, now_, 'message.lease_expired', 'leat', null, null, runs);
end
$$;
