-- RabbitMQ's rules for queues that were declared over AMQP. These functions inherit their caller's search path and
-- planner settings.
--
-- RabbitMQ hands a message to a waiting consumer before it applies a TTL or a length limit. Leat stores every message
-- first, so it emulates this by exempting the messages that a consumer has room for.

-- Returns an AMQP argument from a channel's declaration or policy, for values that have no equivalent channel setting.
create function leat_core.amqp_argument(amqp jsonb, name text) returns text
language sql immutable as $$
    select coalesce(amqp -> 'policyArguments' ->> name, amqp -> 'arguments' ->> name)
$$;

-- Returns how long a queue's x-delayed-retry-* arguments hold back a message that is requeued after this many attempts,
-- or null if they do not apply. As in RabbitMQ, only failures make the delay grow, and an invalid value counts as absent.
create function leat_core.delayed_retry(amqp jsonb, failed boolean, attempts integer) returns interval
language plpgsql immutable as $$
declare
    shortest bigint := substring(leat_core.amqp_argument(amqp, 'x-delayed-retry-min') from '^[1-9][0-9]{0,11}$');
    longest  bigint := substring(leat_core.amqp_argument(amqp, 'x-delayed-retry-max') from '^[1-9][0-9]{0,11}$');
begin
    if shortest is null or (leat_core.amqp_argument(amqp, 'x-delayed-retry-type') in ('all', case when failed then 'failed' else 'returned' end)) is not true then
        return null;
    end if;
    return least(shortest::float8 * case when failed then greatest(attempts, 1) else 1 end, coalesce(longest, shortest)) * interval '1 ms';
end
$$;

-- Returns how many more messages the connected consumers of a queue can take.
create function leat_core.consumer_room(queue leat.channels) returns bigint
language plpgsql stable as $$
declare
    prefetch bigint;
    leased   bigint;
begin
    if queue.amqp is null or queue.paused <> '' then
        return 0;
    end if;
    select case when bool_or(u.single_since is not null) then (array_agg(c.prefetch order by u.single_since, c.n))[1] else sum(c.prefetch) end
    into prefetch
    from leat.queue_uses u
    cross join lateral rows from (jsonb_to_recordset(u.connected) as (prefetch integer)) with ordinality c (prefetch, n)
    where u.channel_id = queue.id and u.consumers > 0;
    if prefetch is null then
        return 0;
    end if;
    leased := (leat_core.floor_of(queue.id)).delivery;
    return greatest(0, prefetch - (select coalesce(sum(cardinality(r.ids)), 0) from leat_core.leased_runs(queue.id, leased) r));
end
$$;

-- Returns by how much a size exceeds a limit, or null if there is no limit. An AMQP limit of 0 is stored as 1, so this
-- checks the original AMQP queue argument to tell 0 from 1.
create function leat_core.excess(size numeric, bound bigint, amqp jsonb, argument text) returns numeric
language sql immutable as $$
    select size - case when bound = 1 and leat_core.amqp_argument(amqp, argument) = '0' then 0 else nullif(bound, 0) end
$$;

-- Estimates the bytes of the messages beyond the consumers' free capacity, from their average size.
create function leat_core.bytes_beyond(room bigint, messages numeric, bytes numeric) returns numeric
language sql immutable as $$
    select bytes - div(bytes * room, greatest(messages, 1))
$$;

-- Returns a cutoff time: a new message that expires before it might not reach a waiting consumer in time.
create function leat_core.expiry_cutoff(now_ timestamptz) returns timestamptz
language sql stable as $$
    select now_ + interval '100 ms'
$$;

-- Extends a very short expiry of new messages, so that they can reach consumers that have room for them. The argument
-- rest is the parcel of those messages. If only some fit, they are split off and appended to the parcels array, and
-- rest keeps the others.
create function leat_core.hand_over(now_ timestamptz, queue leat.channels, inout parcels leat.parcel[], inout rest leat.parcel)
language plpgsql stable as $$
declare
    free_slots bigint := leat_core.consumer_room(queue);
    handed     leat.parcel := rest;
    floor      record;
begin
    if free_slots = 0 then
        return;
    end if;
    floor := leat_core.floor_of(queue.id);
    free_slots := free_slots - (select coalesce(sum(cardinality(p.ids)), 0) from unnest(parcels) p where p.channel_id = queue.id) - (
        select coalesce(sum(w.size), 0)
        from (
            select cardinality(r.ids) as size
            from leat_core.ready_runs(queue.id, queue.max_priority, floor.ids) r
            where r.expires_at is null or r.expires_at > now_
            limit free_slots
        ) w);
    handed.expires_at := now_ + interval '5 s';
    if free_slots >= cardinality(rest.ids) then
        rest := handed;
    elsif free_slots > 0 then
        select rest.ids[:free_slots], rest.keys[:free_slots], rest.origins[:free_slots], rest.parents[:free_slots]
        into handed.ids, handed.keys, handed.origins, handed.parents;
        select rest.ids[free_slots + 1:], rest.keys[free_slots + 1:], rest.origins[free_slots + 1:], rest.parents[free_slots + 1:]
        into rest.ids, rest.keys, rest.origins, rest.parents;
        parcels := parcels || handed;
    end if;
end
$$;

-- Reports whether a queue dead-letters to the default exchange under each message's own routing key.
create function leat_core.dead_letters_by_key(queue leat.channels) returns boolean
language sql immutable as $$
    select (queue.dead_letter_to is null and queue.dead_letter_key is null
        and leat_core.amqp_argument(queue.amqp, 'x-dead-letter-exchange') = ''
        and leat_core.amqp_argument(queue.amqp, 'x-dead-letter-routing-key') is null) is true
$$;

-- Encodes all bytes of a text except the unreserved characters of a URL.
create function leat_core.percent_encode(name text) returns text
language sql stable as $$
    select coalesce(string_agg(case when c.one collate "C" ~ '[A-Za-z0-9._~-]' then c.one
        else regexp_replace(upper(encode(convert_to(c.one, 'UTF8'), 'hex')), '..', '%\&', 'g') end, '' order by c.n), '')
    from string_to_table(name, null) with ordinality c (one, n)
$$;

-- Reports whether a value from the amqp-values header, which keeps the original form of values such as byte strings,
-- can be another encoding of the given header value. It mirrors isEncodingOf in package matching.
create function leat_core.is_encoding_of(other jsonb, header jsonb) returns boolean
language sql stable as $$
    select jsonb_typeof(header) = 'string' and (jsonb_typeof(other) <> 'string'
        or header #>> '{}' = replace(encode(convert_to(other #>> '{}', 'UTF8'), 'base64'), chr(10), '')
        or header #>> '{}' ~ '\uFFFD|^-?[0-9.]+e[+-]')
$$;

-- Makes the brokers load the routes of an exchange again, because it now compares headers by RabbitMQ's rules.
create function leat_core.outdate_header_routes(exchange integer) returns void
language sql as $$
    update leat.links l set enabled = l.enabled where l.source_id = exchange and l.match = 'headers' -- a no-op update that fires the trigger outdate_routes
$$;

-- Returns the queue or stream with a name in a virtual host (see rabbitmq.Address), and keeps it from
-- being deleted. Returns null if there is none, or if it is being deleted.
create function leat_core.hold_amqp_queue(vhost text, queue text) returns integer
language plpgsql as $$
declare
    prefix     text := case when vhost = '/' then '' else vhost || '.' end;
    plain_name text := prefix || queue;
    escaped    text := prefix || leat_core.percent_encode(queue) || '.@queue-escaped';
    target     integer;
begin
    select c.id into target
    from (
        select c.* from leat.channels c where c.name = any (array[plain_name, plain_name || '.@queue', escaped]) and c.deleted_at is null
        union all
        select c.* from leat.channels c
        where vhost <> '/' and starts_with(c.name, plain_name || '.@queue:') and c.deleted_at is null
        union all
        select c.* from leat.channels c
        where vhost <> '/' and starts_with(c.name, escaped || ':') and c.deleted_at is null
    ) c
    where c.mode in ('standard', 'stream') and c.amqp ->> 'vhost' = vhost
    limit 1;
    return case when pg_try_advisory_xact_lock_shared(leat_core.lock_class('channel'), target) then target end;
end
$$;

-- Returns the name of an AMQP queue in its virtual host, like rabbitmq.AddressOf. It is null for any other channel.
create function leat_core.amqp_queue_name(queue leat.channels) returns text
language plpgsql stable as $$
declare
    vhost text := queue.amqp ->> 'vhost';
    name  text := substr(regexp_replace(queue.name, '\.@queue(-escaped)?(:[^@]*)?$', ''), case when vhost = '/' then 1 else length(vhost) + 2 end);
begin
    if queue.name ~ '\.@queue-escaped(:[^@]*)?$' then
        name := (
            select convert_from(string_agg(coalesce(decode(m.part[1], 'hex'), convert_to(m.part[2], 'UTF8')), '' order by m.n), 'UTF8')
            from regexp_matches(name, '%(..)|([^%]+)', 'g') with ordinality m (part, n));
    end if;
    return name;
end
$$;

-- Dead-letters new messages that a queue has refused under reject-publish-dlx. first is the lowest new id.
create function leat_core.dead_letter_refused(queue leat.channels, now_ timestamptz, first bigint, refused int8multirange) returns void
language plpgsql as $$
begin
    perform leat_core.dead_letter_runs(queue, now_, 'leat', 'queue_full', null, leat_core.split_runs(array(
        select r.tid
        from (
            select r.ctid as tid, r.ids
            from generate_series(least(0, 9 - queue.max_priority), 9) k (rank)
            join leat.queue_runs r on r.channel_id = queue.id and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id >= first
            union all
            select r.ctid, r.ids from leat.queue_runs r where r.channel_id = queue.id and r.state = $DELAYED and r.first_id > 0 and r.first_id >= first
        ) r
        where refused @> any (r.ids)), refused));
end
$$;
