-- These functions recover dead letters in the transaction of an SQL caller. Without a target, the
-- dead letters return to their queue. With a target, they go to that channel instead, as new
-- messages with the same origins.

-- Checks a recovery by ID that passes earlier dead letters, given the first of these for each key, or null. The circuit
-- would deliver them after the newer message, so the caller has to allow that. Returns a warning that names them, or ''.
create function leat_core.check_overtaking(overtaken bigint[], allowed boolean) returns text
language plpgsql stable as $$ -- runs under its callers' settings
declare
    fact text;
begin
    if overtaken is null then
        return '';
    end if;
    fact := format('earlier dead letters of its key, beginning with %s%s. A probe or closing the circuit can still deliver them, after the newer message.',
        overtaken[1], case when cardinality(overtaken) > 1 then format(' (%s keys are affected)', cardinality(overtaken)) end);
    if allowed is not true then
        raise exception 'A recovered message would overtake % Recover those too, purge them first, or accept that order with overtake.', fact
            using errcode = 'LE025';
    end if;
    return 'A recovered message overtakes ' || fact;
end
$$;

-- Recovers dead letters by id, and returns a result for each id:
--   recovered   the message is no longer a dead letter
--   not_dead    the message is not among the dead letters
--   not_found   the queue has no such message
--   busy        another transaction holds the message or its routing key
--   unroutable  no link of the target takes the message
--   queue_full  a queue that evicts has no room for the message
--   kept        the message would reach a queue that has forwarded it, and has kept its dead letter
--
-- Without overtake, it refuses to let a message pass earlier dead letters that its circuit may still deliver.
create function leat.recover(queue text, message_ids bigint[], ttl interval default null, target text default null, overtake boolean default false)
    returns table (message_id bigint, result text)
language plpgsql security definer set search_path = '' as $$
declare
    id       integer := (leat_core.live_channel(queue, kind => 'queue')).id;
    kind     leat.event_kind := case when target is null then 'message.recovered' else 'message.redriven' end;
    settled  record;
begin
    if coalesce(cardinality(message_ids), 0) not between 1 and 1000 then
        raise exception 'message_ids must have 1 to 1,000 ids' using errcode = 'LE003', column = 'message_ids';
    elsif array_position(message_ids, null) is not null then
        raise exception 'message_ids must not contain null' using errcode = 'LE003', column = 'message_ids';
    elsif ttl <= interval '0' or ttl > interval '10 years' then
        raise exception 'ttl must be greater than 0 and at most 10 years' using errcode = 'LE003', column = 'ttl';
    end if;
    settled := leat_core.settle_dead_ids(id, kind, message_ids, ttl, ('sql:' || session_user) collate "default", target);
    perform leat_core.wake(array[id]);
    if settled.overtaken is not null then
        raise notice '%', leat_core.check_overtaking(settled.overtaken, overtake);
    end if;
    return query
    select u.id, (array['recovered', 'not_dead', 'not_found', 'busy', 'unroutable', 'queue_full', 'kept'])[u.status + 1]
    from unnest(message_ids, settled.statuses) with ordinality u (id, status, n)
    order by u.n;
end
$$;
comment on function leat.recover is 'Recovers dead letters by id, into their queue or into target. The result is recovered, not_dead, not_found, busy, unroutable, queue_full or kept.';

-- Recovers the dead letters of a queue that died before the call, and counts them. Parameters that
-- are not null choose a routing key, a reason, what the consumer said, or a time of death. These dead
-- letters stay dead:
--   - dead letters of keys whose circuit is not closed (circuit_open counts them);
--   - dead letters that another transaction holds (busy counts them);
--   - dead letters that no link of the target takes (unroutable counts them);
--   - dead letters for which leat.recover says queue_full or kept (the columns of those names count them).
create function leat.recover_all(
    queue       text,
    routing_key text default null,
    reason      text default null,
    died_after  timestamptz default null,
    died_before timestamptz default null,
    ttl         interval default null,
    target      text default null,
    detail      text default null,
    error_class text default null,
    out recovered    bigint,
    out circuit_open bigint,
    out busy         bigint,
    out queue_full   bigint,
    out kept         bigint,
    out unroutable   bigint
)
language plpgsql security definer set search_path = '' as $$
declare
    id     integer := (leat_core.live_channel(queue, kind => 'queue')).id;
    kind   leat.event_kind := case when target is null then 'message.recovered' else 'message.redriven' end;
    -- Moving a dead letter to a target channel costs as much as a publish, so smaller pages are used for that.
    page   integer := case when target is null then 100000 else 10000 end;
    filter leat.dead_filter := row(routing_key, reason, detail, error_class, died_after, coalesce(died_before, clock_timestamp()), null);
    after  bigint := 0;
    part   record;
begin
    if reason not in ('rejected', 'non_retryable', 'retries_exhausted', 'expired', 'circuit_open', 'queue_full') then
        raise exception 'reason must be rejected, non_retryable, retries_exhausted, expired, circuit_open or queue_full, or null for any'
            using errcode = 'LE003', column = 'reason';
    elsif ttl <= interval '0' or ttl > interval '10 years' then
        raise exception 'ttl must be greater than 0 and at most 10 years' using errcode = 'LE003', column = 'ttl';
    end if;
    recovered := 0;
    circuit_open := 0;
    busy := 0;
    queue_full := 0;
    kept := 0;
    unroutable := 0;
    while after is not null loop
        select d.* into part from leat_core.settle_dead(id, kind, filter, after, ttl, ('sql:' || session_user) collate "default", page, target) d;
        recovered := recovered + part.done;
        circuit_open := circuit_open + part.circuit_open;
        busy := busy + part.busy;
        queue_full := queue_full + part.queue_full;
        kept := kept + part.kept;
        unroutable := unroutable + part.remaining - part.circuit_open - part.busy - part.queue_full - part.kept;
        after := part.next;
    end loop;
    perform leat_core.wake(array[id]);
end
$$;
comment on function leat.recover_all is 'Recovers the dead letters of a queue that died before now, of a key, reason or time if given. It counts them, and by their reason those that stay.';
