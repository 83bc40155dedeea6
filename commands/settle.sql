-- Settles messages of one queue by their receipts, except by an ack. The action is one of these:
--   retry       delivers the message again after span; null is the delay of the queue's policy
--               (after the last attempt, the message becomes a dead letter)
--   deadLetter  makes the message a dead letter
--   discard     removes the message
--   release     makes the message ready after span, or at once; the attempt does not count
--   unsent      like release without a span, for a message that the broker has leased but not sent to the consumer
--   extend      begins a new lease of span now; null is the lease of the queue's policy
--   hold        like extend, but also for a lease that has expired, as long as no sweep has ended it
-- If error_class is on the queue's nonRetryable list, retry and discard make a dead letter too.
create function leat_core.settle(
    queue       integer,
    deliveries  bigint[],
    message_ids bigint[],
    action      text,
    actor       text,
    span        interval default null,
    reason      text default null,
    error_class text default null,
    running     interval[] default null, -- per receipt, how long a handler has had the message; null: since delivery
    stack       text default null,
    requeue     text default null,       -- see leat_core.fail_runs
    out statuses    smallint[], -- for each receipt: 0 settled, 1 not in flight
    out lease_until timestamptz,
    out lease_ends  timestamptz[] -- each receipt's lease deadline, if the queue has a processing timeout
)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_mergejoin = off as $$
declare
    now_    timestamptz := clock_timestamp();
    channel leat.channels;
    held    record;
    details jsonb := leat_core.failure_details(reason, error_class, stack);
begin
    perform leat_core.need_views();
    select c.* into channel from leat.channels c where c.id = queue and c.deleted_at is null;
    if not found then
        raise exception 'The queue with the id % was deleted.', queue using errcode = 'LE002';
    end if;
    if error_class = any (channel.non_retryable) and action in ('retry', 'deadLetter', 'discard') then
        action := 'non_retryable';
    end if;
    if channel.dead_letter_to is not null and action not in ('release', 'unsent', 'extend', 'hold') then
        -- Lock the dead-letter channel before the rows of leat.queue_runs. leat_core.delete_channel uses the same
        -- order, which avoids a deadlock.
        perform pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), channel.dead_letter_to);
    end if;
    select h.* into held
    from leat_core.hold_receipts(case when action = 'hold' then '-infinity' else now_ end, queue, channel.mode = 'fifo', deliveries, message_ids) h;
    statuses := held.statuses;
    case action
        when 'retry' then
            perform leat_core.fail_runs(channel, now_, 'message.retried', actor, span, details, held.runs, requeue);
        when 'deadLetter' then
            perform leat_core.dead_letter_runs(channel, now_, actor, 'rejected', details, held.runs);
        when 'non_retryable' then
            perform leat_core.dead_letter_runs(channel, now_, actor, 'non_retryable', details, held.runs);
        when 'discard' then
            perform leat_core.move_runs(now_, 'message.discarded', queue, actor, held.runs, data => details);
        when 'release' then
            if span > '0' then
                perform leat_core.snooze_runs(queue, now_, actor, now_ + span, held.runs);
            else
                perform leat_core.move_runs(now_, 'message.released', queue, actor, held.runs, data => '{"mark": "sent"}');
            end if;
        when 'unsent' then
            perform leat_core.move_runs(now_, 'message.released', queue, actor, held.runs);
        when 'extend', 'hold' then
            lease_until := now_ + coalesce(span, channel.lease);
            if channel.processing_timeout = '0' then
                perform leat_core.move_runs(now_, 'message.extended', queue, actor, held.runs, lease_until);
            else
                lease_ends := leat_core.extend_to_timeout(channel, now_, actor, lease_until, deliveries, message_ids, running, held.runs, statuses);
            end if;
    end case;
end
$$;

-- Runs nacks of one queue and actor in order, each as leat_core.settle does. The receipts of nack i begin at starts[i], and the arrays
-- from actions on have an element for each nack. An empty text is none. Returns a status for each receipt.
create function leat_core.nack_many(
    queue integer, deliveries bigint[], message_ids bigint[], starts integer[], actor text,
    actions text[], delays interval[], reasons text[], classes text[], stacks text[], requeues text[],
    out statuses smallint[]
)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_mergejoin = off as $$
declare
    channel leat.channels := (select c from leat.channels c where c.id = queue and c.deleted_at is null);
    retries boolean := channel.mode = 'standard' and 'retry' = all (actions) and not classes && channel.non_retryable
        and 'interrupted' <> all (requeues);
    details jsonb[];
    upto    integer;
begin
    if retries or cardinality(starts) > 1 then
        perform leat_core.lock_settlements(array[queue], array[queue], deliveries, message_ids, null);
    end if;
    if retries then
        for n in 1 .. cardinality(starts) loop
            details[n] := leat_core.failure_details(nullif(reasons[n], ''), nullif(classes[n], ''), stacks[n]);
        end loop;
        if leat_core.retry_many(channel, actor, deliveries, message_ids, starts, delays, details) then
            statuses := array_fill(0, array[cardinality(message_ids)]);
            return;
        end if;
    end if;
    for n in 1 .. cardinality(starts) loop
        upto := coalesce(starts[n + 1] - 1, cardinality(message_ids));
        statuses := statuses || (leat_core.settle(queue, deliveries[starts[n]:upto], message_ids[starts[n]:upto], actions[n], actor, delays[n],
            nullif(reasons[n], ''), nullif(classes[n], ''), stack => stacks[n], requeue => nullif(requeues[n], ''))).statuses;
    end loop;
end
$$;

-- Returns the data of a failure's event. It cuts long texts, so that they do not make a nack fail.
create function leat_core.failure_details(reason text, error_class text, stack text) returns jsonb
language sql stable as $$
    select nullif(jsonb_strip_nulls(jsonb_build_object('detail', leat_core.shorten(reason, 1024),
        'errorClass', leat_core.shorten(error_class, 255), 'stack', leat_core.shorten(nullif(stack, ''), 8192))), '{}')
$$;

-- Takes the locks of several settlements that share a transaction, in the lock order: the dead-letter channels of the queues
-- with nacks, then all lanes, then all runs. A timeout applies to the rest of the transaction.
create function leat_core.lock_settlements(queues integer[], nacked integer[], deliveries bigint[], message_ids bigint[], timeout text) returns void
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_mergejoin = off as $$
declare
    done text := case when timeout is not null then set_config('lock_timeout', timeout, true) end;
begin
    perform leat_core.need_views();
    perform pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), t.id)
    from (select distinct c.dead_letter_to from leat.channels c where c.id = any (nacked) and c.dead_letter_to is not null order by 1) t (id);
    done := leat_core.lock_lanes(deliveries, message_ids);
    done := leat_core.lock_receipts(queues, deliveries, message_ids);
end
$$;

-- Returns the text with at most size bytes. A longer text is cut between two characters, and ends
-- with a note of its length.
create function leat_core.shorten(value text, size integer) returns text
language plpgsql immutable as $$
declare
    bytes  bytea;
    suffix text := format('… (cut from %s bytes)', octet_length(value));
    upto   integer := size - octet_length(suffix);
begin
    if value is null or octet_length(value) <= size then
        return value;
    end if;
    bytes := convert_to(value, 'UTF8');
    while get_byte(bytes, upto) & 192 = 128 loop -- this byte is inside a character
        upto := upto - 1;
    end loop;
    return convert_from(substr(bytes, 1, upto), 'UTF8') || suffix;
end
$$;

-- Looks up in the log how a delivery of a message ended. Returns the kind of the settling event without its "message."
-- prefix, such as acked, or else in_flight, lease_expired, wrong_queue or unknown. It reads the log only up to the end
-- of the lease, including extensions, because no settlement can come later.
create function leat_core.receipt_outcome(queue integer, delivery bigint, message_id bigint) returns text
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    delivery_event leat.events;
    event          record;
    until          timestamptz;
begin
    select e.* into delivery_event from leat_core.event(receipt_outcome.delivery) e
    where e.kind = 'message.delivered' and message_id = any (e.message_ids);
    if not found then
        return 'unknown';
    elsif delivery_event.channel_id <> queue then
        return 'wrong_queue';
    end if;
    until := delivery_event.due_at;
    for event in
        select e.kind, e.at, e.due_at, e.message_ids
        from leat_core.closed_mentions(queue, message_id, delivery_event.position, 'message.extended', leat_core.active_from()) e
        where leat_core.active_from() > 1 and delivery_event.position < leat_core.active_from()
        union all
        (select e.kind, e.at, e.due_at, e.message_ids
        from leat_core.active_events() e
        -- Use a row comparison, so that only the index events_batches can satisfy the ORDER BY. With channel_id =
        -- queue, the primary key could too, and the planner might scan the whole log.
        where (e.channel_id, e.position) > (queue, delivery_event.position) and e.channel_id <= queue
          -- This prunes earlier partitions. The subquery hides the position from the planner, which might otherwise
          -- expect only a few events after it.
          and e.position > (select delivery_event.position)
          and e.message_ids is not null
        order by e.channel_id, e.position
        limit (select null::bigint)) -- an unknown limit keeps the planner from sorting
    loop
        if message_id = any (event.message_ids) then
            if event.kind = 'message.extended' then
                until := greatest(until, event.due_at);
            else
                perform leat_core.force_wal_write(); -- the caller may treat the result as a confirmation
                return substr(event.kind::text, length('message.') + 1);
            end if;
        end if;
        exit when event.at > until + interval '1 minute';
    end loop;
    return case when until > clock_timestamp() then 'in_flight' else 'lease_expired' end;
end
$$;

-- Removes the ready, delayed and held messages of a queue, and returns their number. Messages in flight
-- and other dead letters stay, and so do those beyond last_id, if it is given.
create function leat_core.purge_queue(queue integer, actor text, last_id bigint default null) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    blocked text[] := leat_core.blocked_keys(queue, '', null);
    lanes   text[];
    upto    bigint := least(last_id, (select s.last_value from leat.position_seq s));
    wanted  int8multirange := leat_core.ids_up_to(last_id);
    purged  bigint;
begin
    perform leat_core.need_views();
    if blocked <> '{}' then -- give these keys lanes to lock, so that no circuit returns its messages during the purge
        perform leat_core.hold_queue(queue);
        perform leat_core.take_append_locks(array(select distinct leat_core.append_lock(queue, k) from unnest(blocked) k order by 1), true);
        perform leat_core.make_lanes(queue, blocked);
    end if;
    -- Lock the lanes, because a transaction may only remove messages of keys that it has locked. Keys that appear after
    -- this statement keep their messages.
    lanes := array(select l.routing_key from leat.lanes l where l.channel_id = queue and l.state <> $LANE_GONE order by l.routing_key for update);
    -- List the circuits again, because more may have opened during the wait for their lanes.
    purged := leat_core.remove_held(queue, blocked, leat_core.split_runs(leat_core.lock_held(queue, leat_core.blocked_keys(queue, '', null)), wanted),
        actor, null);
    loop
        purged := purged + (leat_core.move_runs(clock_timestamp(), 'message.purged', queue, actor, leat_core.split_runs(array(
            select r.ctid from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.first_id > last_id) is not true
              and (not r.fifo or r.routing_key in (select u.key from unnest(lanes) u (key)))
            for update), wanted), data => case when purged > 0 then '{"continues": true}'::jsonb end)).size;
        -- Repeat until nothing is left: while the purge waited for a lock, another transaction may have moved messages
        -- into new rows.
        exit when not exists (select from leat.queue_runs r where r.channel_id = queue and r.state <= $DELAYED and not r.fifo and r.first_id <= upto);
    end loop;
    return purged;
end
$$;

-- Returns the position of the last event of the purge or cancellation that this transaction has just run, or 0 if that has
-- removed nothing.
create function leat_core.last_purge(queue integer, removed bigint) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    appended bigint;
begin
    if removed = 0 then
        return 0;
    end if;
    appended := currval('leat.position_seq');
    if (select e.kind = 'message.purged' from leat_core.event(appended) e) then
        return appended;
    end if;
    return ( -- the purge has changed a circuit, whose events follow
        select e.position from leat.events e
        where e.channel_id = queue and e.position < appended and e.message_ids is not null and e.kind = 'message.purged'
          and leat_core.is_own_transaction(e.xmin)
        order by e.position desc
        limit 1);
end
$$;

-- Returns the receipts of the messages that a consumer has in flight. Only the first 200 characters of its name are
-- compared, because consumer listings truncate names to that length.
create function leat_core.held_by(queue integer, consumer text) returns table (delivery bigint, message_id bigint)
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select r.delivery, unnest(r.ids)
    from leat_core.leased_runs(queue, null) r
    where left(coalesce(r.owner, ''), 200) = left(consumer, 200)
$$;
