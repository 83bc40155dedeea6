-- SQL callers use these functions in their own transactions, from any language. Parameters for
-- channels and receipts are text. For the work itself, these functions call the same functions as
-- the broker.
--
-- The functions in schema leat run with the rights of the owner (security definer), so callers need
-- no right on a table. migrations/rights.sql says which role may call which function. The actor in
-- the log is always the role that has logged in.
--
-- session_user has a collation of its own. A function that gets session_user as an argument
-- compares all texts by that collation. Then PostgreSQL cannot use an index on a routing key. So
-- the code below gives session_user the default collation.

-- Returns the actor of an SQL caller: the role that has logged in, followed by the name that the
-- caller gives itself, as in sql:shop/worker-7. field is the parameter with that name. Without
-- it, the name is the setting leat.client, which the clients set for a transactional publish.
create function leat_core.sql_actor(detail text, field text default 'actor') returns text
language plpgsql stable set search_path = '' as $$
begin
    if detail is null and current_setting('leat.client', true) <> '' then
        detail := current_setting('leat.client');
        field := 'leat.client';
    end if;
    if octet_length(detail) > 255 or detail ~ '[[:cntrl:]]' then
        raise exception '% must be without control characters, and have at most 255 bytes', field using errcode = 'LE003', column = field;
    end if;
    return ('sql:' || session_user) collate "default" || coalesce('/' || nullif(detail, ''), '');
end
$$;

create function leat.poll(
    queue        text,
    max          integer default null,
    lease        interval default null,
    routing_keys text[] default null,
    consumer     text default null
) returns table (
    receipt           text,
    message_id        bigint,
    origin_message_id bigint,
    routing_key       text,
    payload           bytea,
    content_type      text,
    headers           jsonb,
    priority          smallint,
    attempt           integer,
    published_at      timestamptz,
    lease_until       timestamptz,
    published_to      text,
    caused_by         bigint[]
)
language plpgsql security definer set search_path = '' as $$
declare
    actor           text := leat_core.sql_actor(consumer, 'consumer');
    entry           leat.channels := leat_core.live_channel(queue, kind => 'queue');
    source          integer;
    published_to_id integer := entry.id; -- the channel whose name is in published_to
begin
    if max not between 1 and 1000 then
        raise exception 'max must be from 1 to 1000' using errcode = 'LE003', column = 'max';
    elsif lease <= interval '0' or lease > interval '24 hours' then
        raise exception 'lease must be greater than 0 and at most 24 hours' using errcode = 'LE003', column = 'lease';
    end if;
    if entry.delete_after > '0' then
        perform leat_core.touch(entry.id, '0');
    end if;
    published_to := queue;
    for receipt, message_id, origin_message_id, routing_key, payload, content_type, headers, priority, attempt, published_at, lease_until, source, caused_by in
        select c.delivery || ':' || c.message_id, c.message_id, c.origin_id, c.key, c.payload, coalesce(c.content_type, 'application/json'),
            c.headers::jsonb, c.priority, c.attempt, c.published_at, c.lease_until, c.published_to, leat_core.cause_ids(c.causes)
        from leat_core.claim(entry.id, array[coalesce(max, 10)], array[lease], array[actor], routing_keys, null, 1, true, array[max is null]) c
    loop
        -- The leasing statement may return messages that were committed after its snapshot was taken. It cannot see
        -- their large payloads or their channels, so fetch those with separate statements.
        if payload is null then
            select e.payload, coalesce(poll.headers, e.headers) into payload, headers from leat_core.event(origin_message_id) e;
        end if;
        if source <> published_to_id then
            published_to_id := source;
            published_to := (select c.name from leat.channels c where c.id = source);
        end if;
        headers := coalesce(headers, '{}');
        return next;
    end loop;
end
$$;
comment on function leat.poll is 'Leases up to max messages of a queue. If max is null, it leases up to 10, and only one of each key of a FIFO queue. If lease is null, the default of the queue applies. consumer is a name that the log keeps beside the role.';

-- Settles messages by their receipts. action is ack, or one of the actions of leat_core.settle. Returns one row per
-- receipt. Its result is the value of the settled parameter if this call settled the message, and otherwise what had
-- already happened to the receipt (leat_core.receipt_outcome). With whole, the latter is an error.
create function leat_core.settle_receipts(
    queue       text,
    receipts    text[],
    action      text,
    settled     text, -- the result for messages that this call settles
    span        interval default null,
    reason      text default null,
    error_class text default null,
    stack       text default null,
    whole       boolean default false
) returns table (receipt text, result text)
language plpgsql set search_path = '' as $$
declare
    channel  leat.channels := leat_core.live_channel(queue, kind => 'queue');
    fifo     boolean := channel.mode = 'fifo';
    actor    text := 'sql:' || session_user;
    invalid  record;
    r        record; -- the receipts by delivery and message, as leat_core.ack_many needs them
    groups   record;
    statuses smallint[];
begin
    if cardinality(receipts) > 1000000 then
        raise exception 'receipts must hold at most 1,000,000 receipts, not %', cardinality(receipts) using errcode = 'LE003', column = 'receipts';
    end if;
    select u.receipt, u.n - 1 as index into invalid
    from unnest(receipts) with ordinality u (receipt, n)
    where u.receipt is null or u.receipt !~ '^[1-9][0-9]{0,17}:[1-9][0-9]{0,17}$'
    order by u.n
    limit 1;
    if found then
        raise exception '% is not a receipt: give the receipt of a delivery, such as 57:12', coalesce(quote_literal(left(invalid.receipt, 100)), 'null')
            using errcode = 'LE007', column = 'receipts', constraint = invalid.index;
    end if;
    select coalesce(array_agg(u.n order by u.delivery, u.message), '{}') as places,
        coalesce(array_agg(u.delivery order by u.delivery, u.message), '{}') as deliveries,
        coalesce(array_agg(u.message order by u.delivery, u.message), '{}') as messages
    into r
    from (
        select split_part(u.receipt, ':', 1)::bigint as delivery, split_part(u.receipt, ':', 2)::bigint as message, u.n
        from unnest(receipts) with ordinality u (receipt, n)
    ) u;
    if action = 'ack' then
        select array_agg(g.delivery order by g.start) as deliveries, array_agg(g.start order by g.start) as starts into groups
        from (select u.delivery, min(u.n)::integer as start from unnest(r.deliveries) with ordinality u (delivery, n) group by 1) g;
        statuses := (leat_core.ack_many(array(select channel.id from unnest(groups.starts)), array(select actor from unnest(groups.starts)),
            groups.deliveries, groups.starts, r.messages, fifo, true)).statuses;
    else
        statuses := (leat_core.settle(channel.id, r.deliveries, r.messages, action, actor, span, reason, error_class, stack => stack)).statuses;
    end if;
    if whole and statuses is not null then
        perform leat_core.need_all_acked(channel.id, r.places, r.deliveries, r.messages, statuses);
    end if;
    if action <> 'extend' and (action <> 'ack' or fifo or channel.key_concurrency > 0) then
        -- Wake the consumers: either these messages are back in the queue, or settling them has unblocked the next
        -- messages of their routing keys.
        perform leat_core.wake(array[channel.id]);
    end if;
    return query
    select u.delivery || ':' || u.message, case when coalesce(u.status, 0) = 0 then settled else leat_core.receipt_outcome(channel.id, u.delivery, u.message) end
    from unnest(r.places, r.deliveries, r.messages, statuses) u (place, delivery, message, status)
    order by u.place;
end
$$;

-- Raises an error for the first receipt that an ack has not settled. A receipt may be given more than once.
create function leat_core.need_all_acked(queue integer, places bigint[], deliveries bigint[], messages bigint[], statuses smallint[]) returns void
language plpgsql set search_path = '' as $$
declare
    missed  record;
    outcome text;
begin
    select u.delivery, u.message, min(u.place) - 1 as index into missed
    from unnest(places, deliveries, messages, statuses) u (place, delivery, message, status)
    group by u.delivery, u.message
    having min(u.status) > 0
    order by 3
    limit 1;
    if not found then
        return;
    end if;
    outcome := leat_core.receipt_outcome(queue, missed.delivery, missed.message);
    raise exception 'Receipt %:% cannot be acked: %.', missed.delivery, missed.message, case
            when outcome in ('lease_expired', 'in_flight') then 'its lease has ended'
            when outcome = 'purged' then 'its message was cancelled or erased'
            when outcome = 'wrong_queue' then 'it belongs to another queue'
            when outcome = 'unknown' then 'no delivery of this queue has it'
            else 'its message was already ' || replace(outcome, '_', '-') end
        using errcode = case
                when outcome in ('lease_expired', 'in_flight', 'purged') then 'LE011'
                when outcome in ('wrong_queue', 'unknown') then 'LE013'
                else 'LE012' end,
            column = 'receipts', constraint = missed.index, detail = outcome,
            hint = 'Roll back, so that the work is not done twice. With partial => true, leat.ack acks the others, and returns a result for each receipt.';
end
$$;

create function leat.ack(queue text, receipts text[], partial boolean default false) returns table (receipt text, result text)
language plpgsql security definer set search_path = '' as $$
begin
    return query select * from leat_core.settle_receipts(queue, receipts, 'ack', 'acked', whole => partial is not true);
end
$$;
comment on function leat.ack is 'Acks messages by their receipts, and raises an error unless this call has acked them all. With partial, each result is instead acked, also after an earlier ack, or what else happened to the message, such as lease_expired.';

create function leat.nack(queue text, receipts text[], action text default 'retry', delay interval default null,
    reason text default null, error_class text default null, stack text default null) returns table (receipt text, result text)
language plpgsql security definer set search_path = '' as $$
begin
    if delay < interval '0' or delay > interval '10 years' then
        raise exception 'delay must be from 0 to 10 years' using errcode = 'LE003', column = 'delay';
    elsif action is null or action not in ('retry', 'deadLetter', 'discard') then
        raise exception 'action must be retry, deadLetter or discard' using errcode = 'LE003', column = 'action';
    end if;
    return query select * from leat_core.settle_receipts(queue, receipts, action, 'nacked', delay, reason, error_class, stack);
end
$$;
comment on function leat.nack is 'Gives back messages that failed. action is retry, deadLetter or discard.';

create function leat.extend(queue text, receipts text[], lease interval) returns table (receipt text, result text)
language plpgsql security definer set search_path = '' as $$
begin
    if lease is null or lease <= interval '0' or lease > interval '24 hours' then
        raise exception 'lease must be greater than 0 and at most 24 hours' using errcode = 'LE003', column = 'lease';
    end if;
    return query select * from leat_core.settle_receipts(queue, receipts, 'extend', 'extended', lease);
end
$$;
comment on function leat.extend is 'Gives leased messages a new lease from now on.';

create function leat.release(queue text, receipts text[], delay interval default null) returns table (receipt text, result text)
language plpgsql security definer set search_path = '' as $$
begin
    if delay < interval '0' or delay > interval '10 years' then
        raise exception 'delay must be from 0 to 10 years' using errcode = 'LE003', column = 'delay';
    end if;
    return query select * from leat_core.settle_receipts(queue, receipts, 'release', 'released', delay);
end
$$;
comment on function leat.release is 'Gives back messages without counting an attempt. With a delay, they are snoozed: not delivered before it is over.';
