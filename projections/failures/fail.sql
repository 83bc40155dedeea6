-- Retries the failed messages of locked runs, or makes them dead letters, as the policy of their queue says. delay is
-- the time before the next attempt; null: the back-off for the number of attempts. Appends one event for each number of
-- attempts, so that all messages of an event have the same due time. A repeated probe has only one attempt.
create function leat_core.fail_runs(
    channel leat.channels,
    now_    timestamptz,
    kind    leat.event_kind, -- message.retried or message.lease_expired
    actor   text,
    delay   interval,
    data    jsonb,
    runs    tid[],
    -- failed or returned: an AMQP client requeues the messages, and delayed retry overrides delay. interrupted: their consumer
    -- has stopped, and they get that mark.
    requeue text default null
) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    attempt   record;
    held_back interval;
    due       timestamptz;
    final     boolean := coalesce(data ->> 'errorClass' = any (channel.non_retryable), false);
begin
    for attempt in
        select r.deliveries as count, r.fifo and leat_core.is_repeated_probe(r) as probe, array_agg(r.ctid) as runs
        from leat.queue_runs r
        where r.ctid = any (fail_runs.runs)
        group by 1, 2
        order by 1, 2
    loop
        if channel.amqp is not null and (requeue is not null or delay is null) then
            held_back := leat_core.delayed_retry(channel.amqp, requeue is distinct from 'returned', attempt.count);
        end if;
        due := now_ + coalesce(held_back, delay, leat_core.backoff(channel, attempt.count));
        if not final and not attempt.probe and (channel.max_deliveries = 0 or attempt.count < channel.max_deliveries) then
            perform leat_core.move_runs(now_, kind, channel.id, actor, attempt.runs, due,
                data => case when requeue = 'interrupted' then coalesce(data, '{}') || '{"mark": "interrupted"}' else data end);
            continue;
        end if;
        if kind = 'message.lease_expired' then
            perform leat_core.move_runs(now_, kind, channel.id, actor, attempt.runs, due, data => data, stay => true);
        end if;
        perform leat_core.dead_letter_runs(channel, now_, actor, case when final then 'non_retryable' else 'retries_exhausted' end, data, attempt.runs);
    end loop;
end
$$;

-- Returns the delay before a retry, by a queue's policy. The jitter only shortens it, so max_delay stays the upper bound.
-- It computes in seconds, because a doubled base delay soon exceeds the range of an interval.
create function leat_core.backoff(channel leat.channels, attempts integer) returns interval
language sql as $$
    select make_interval(secs => (1 - channel.jitter * random()) * least(date_part('epoch', channel.max_delay),
        date_part('epoch', channel.base_delay) * case when channel.retry_strategy = 'fixed' then 1 else power(2, least(attempts, 40) - 1) end))
$$;

-- Does the work of leat_core.fail_runs for several nacks of a standard queue, in less time than one nack takes there. The caller has
-- locked the runs. It covers only plain retries: in a queue without a limit or AMQP rules, of up to 200 distinct messages
-- that are in flight and have attempts left. Otherwise it returns false, and changes nothing. The arguments are those of
-- leat_core.nack_many.
create function leat_core.retry_many(
    channel leat.channels, actor text, deliveries bigint[], message_ids bigint[], starts integer[], delays interval[], details jsonb[]
) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    now_ timestamptz := clock_timestamp();
    runs tid[];
    done text;
begin
    if channel.limit_messages + channel.limit_bytes > 0 or channel.amqp is not null or cardinality(message_ids) > 200 then
        return false;
    end if;
    select array_agg(distinct r.ctid) into runs
    from leat.queue_runs r
    cross join lateral unnest(r.ids) i (id)
    where r.delivery = any (retry_many.deliveries) and r.state = $IN_FLIGHT and r.channel_id = channel.id and r.ids && message_ids
      and coalesce(r.due_at > now_ and (channel.max_deliveries = 0 or r.deliveries < channel.max_deliveries), false)
      and (retry_many.deliveries[array_position(message_ids, i.id)] = r.delivery) is true
    having count(*) = cardinality(message_ids);
    if not found then
        return false;
    end if;
    done := leat_core.fence();
    with gone as (
        delete from leat.queue_runs r where r.ctid = any (runs) returning r.ctid as tid, r.*
    ), listed as materialized ( -- nack is null for the messages that stay in flight
        select g.tid, g.delivery, g.deliveries, i.id, i.n, width_bucket(array_position(retry_many.message_ids, i.id), starts) as nack
        from gone g
        cross join lateral unnest(g.ids) with ordinality i (id, n)
    ), failed as materialized (
        select l.nack, l.deliveries, array_agg(l.id order by l.id) as ids, case when min(l.delivery) = max(l.delivery) then min(l.delivery) end as delivery,
            now_ + coalesce(delays[l.nack], leat_core.backoff(channel, l.deliveries)) as due
        from listed l
        where l.nack is not null
        group by 1, 2
        order by 1, 2
    ), logged as (
        insert into leat.events (at, kind, channel_id, actor, delivery, due_at, data, message_ids)
        select now_, 'message.retried', channel.id, retry_many.actor, f.delivery, f.due, details[f.nack], f.ids from failed f
    )
    insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, deliveries, delivery, due_at, expires_at, owner, headers,
        ids, origins, keys, mark, returned)
    select g.channel_id, false, g.ids[p.low], case when f.due is null then $IN_FLIGHT when f.due > now_ then $DELAYED else $READY end, g.rank,
        g.routing_key, g.deliveries, case when f.due is null then g.delivery end, coalesce(f.due, g.due_at), g.expires_at,
        case when f.due is null then g.owner end, g.headers, g.ids[p.low:p.high], g.origins[p.low:p.high], g.keys[p.low:p.high], g.mark,
        case when f.due <= now_ then (select leat_core.return_position()) when f.due > now_ then leat_core.backoff_mark(g.ids[p.low]) end
    from ( -- neighbours in the same nack stay together, so that the ID ranges of the parts do not overlap
        select l.tid, l.nack, min(l.n)::integer as low, max(l.n)::integer as high
        from (select l.*, l.n - row_number() over (partition by l.tid, l.nack order by l.n) as island from listed l) l
        group by l.tid, l.nack, l.island
    ) p
    join gone g on g.tid = p.tid
    left join failed f on f.nack = p.nack and f.deliveries = g.deliveries;
    return true;
end
$$;

-- Releases the messages of locked runs, and delays them until due. The log has a release and a change of the due time,
-- but the runs move only once: a FIFO key must not be free in between.
create function leat_core.snooze_runs(queue integer, now_ timestamptz, actor text, due timestamptz, runs tid[]) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    perform leat_core.move_runs(now_, 'message.released', queue, actor, runs, data => '{"mark": "sent"}', stay => true);
    with released as (
        update leat.queue_runs r set deliveries = r.deliveries - 1, mark = greatest(r.mark, 'sent') where r.ctid = any (runs) returning r.ctid as tid
    )
    select array(select r.tid from released r) into runs;
    perform leat_core.move_runs(now_, 'message.altered', queue, actor, runs, due, data => '{"snoozed": true}');
end
$$;

-- Removes the expired messages of locked runs, or dead-letters them if the queue's policy says so. The caller has
-- checked that the dead-letter channel is not being deleted (leat_core.queues_losing_target).
create function leat_core.expire_runs(channel leat.channels, now_ timestamptz, runs tid[]) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    perform leat_core.move_runs(now_, 'message.expired', channel.id, 'leat', runs, stay => channel.dead_letter_expired);
    if channel.dead_letter_expired then
        perform leat_core.dead_letter_runs(channel, now_, 'leat', 'expired', case when channel.circuit_skip_expired then '{"skipped": true}'::jsonb end, runs);
    end if;
end
$$;

-- Dead-letters the messages of locked runs for their own failure, as opposed to an open circuit. Circuits count these
-- messages, unless data says that they are skipped. If the queue has a dead-letter channel, that channel gets copies. These
-- never reach a FIFO queue or a non-AMQP stream, because declarations reject such routes.
--
-- Expiries and evictions must not send a message round in a cycle (cycles.sql). For such messages, targets names the only channels
-- that get a copy.
create function leat_core.dead_letter_runs(
    channel leat.channels, now_ timestamptz, actor text, reason text, data jsonb, runs tid[], targets integer[] default null
) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    entry leat.channels;
    last  leat.channels := channel;
    cycle record;
    fresh tid[]; -- the dead letters that have not been forwarded before
    keyed record;
begin
    if leat_core.dead_letters_by_key(channel) then
        runs := leat_core.unmix_runs(runs);
        last.amqp := channel.amqp - 'arguments' - 'policyArguments'; -- drop the AMQP arguments, so that the recursive call does not split by key again
        for keyed in select r.routing_key, array_agg(r.ctid) as runs from leat.queue_runs r where r.ctid = any (runs) group by 1 order by 1 loop
            last.dead_letter_to := leat_core.hold_amqp_queue(channel.amqp ->> 'vhost', keyed.routing_key);
            perform leat_core.dead_letter_runs(last, now_, actor, reason, data, keyed.runs, targets);
        end loop;
        return;
    end if;
    data := coalesce(data, '{}') || jsonb_build_object('reason', reason);
    select c.* into entry from leat.channels c where c.id = channel.dead_letter_to;
    if entry.id is not null and targets is not null then
        data := data || '{"cycle": true}';
        channel.dead_letter_keep := true;
    elsif entry.id is not null and reason in ('expired', 'queue_full') then
        runs := leat_core.unmix_runs(runs);
        for cycle in select * from leat_core.find_cycles(channel, entry, reason, runs) loop
            perform leat_core.dead_letter_runs(channel, now_, actor, reason, data, cycle.cyclic, cycle.targets);
            runs := array(select unnest(runs) except select unnest(cycle.cyclic));
        end loop;
    end if;
    if runs = '{}' then
        return;
    end if;
    if channel.mode = 'fifo' then
        runs := (leat_core.dead_letter_fifo(channel.id, now_, actor, data, runs)).dead;
        fresh := array(select r.ctid from leat.queue_runs r where r.ctid = any (runs) and entry.id is not null and not leat_core.is_repeated_probe(r));
        if data ? 'skipped' then -- their keys go on, as if they had left the queue
            perform leat_core.leave_circuits(now_, array[channel.id], array_agg(distinct r.routing_key), range_agg(int8range(i.id, i.id, '[]')), false, actor)
            from leat.queue_runs r
            cross join lateral unnest(r.ids) i (id)
            where r.ctid = any (runs);
        else
            perform leat_core.fail_circuits(channel, now_, actor, reason, runs);
        end if;
    else
        fresh := (leat_core.move_runs(now_, 'message.dead_lettered', channel.id, actor, leat_core.unmix_runs(runs), data => data)).runs;
    end if;
    if entry.id is not null and fresh <> '{}' and targets is distinct from '{}' then
        perform leat_core.copy_dead(channel, now_, actor, entry, fresh, reason, targets);
    end if;
end
$$;
