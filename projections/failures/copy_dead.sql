-- Forwards messages that have just died for a reason to the channel entry, and along the links that lead on from there. Those that
-- have got a copy then leave the queue, unless it keeps its dead letters. Unless targets is null, only those channels get copies.
create function leat_core.copy_dead(
    channel leat.channels, now_ timestamptz, actor text, entry leat.channels, runs tid[], reason text, targets integer[]
) returns void
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    dead leat.arrival[] := leat_core.dead_copies(channel, now_, actor, entry, runs, reason);
    ids  int8multirange;
begin
    select range_agg(int8range(d.parent_id, d.parent_id, '[]')) into ids
    from unnest(dead) d
    join leat_core.write_copies(dead, 'dead_letter', true, targets => targets) i on i.n = d.n
    where i.status = 'stored';
    if ids is not null and not channel.dead_letter_keep then
        perform leat_core.move_runs(now_, 'message.redriven', channel.id, actor, leat_core.split_runs(runs, ids), data => jsonb_build_object('to', entry.name));
    end if;
end
$$;

-- Returns the copies that leat_core.copy_dead writes, in the order of their dead letters.
--
-- The header leat-deaths of a copy has the history of its deaths, the last one first. It has one element
-- for each queue and reason, so it stays small however often a message goes round:
--
--   {"queue": "work", "reason": "rejected", "count": 3, "to": <where the last copy went>,
--    "at": <the first time>, "keys": [<routing key then>], "from": <where that copy had gone; null: it was no dead letter>}
--
-- In AMQP queues, a repeated death also has lastFrom, which is like from for the last time. A return
-- undoes the newest to (send_back.sql), which is null if the message had not died before.
-- A death in a quorum queue has "quorum": true. In a queue that was not declared over AMQP, an expiry or eviction
-- has "sent": true if a consumer has had the message, which the other reasons imply.
create function leat_core.dead_copies(
    channel leat.channels, now_ timestamptz, actor text, entry leat.channels, runs tid[], reason text
) returns leat.arrival[]
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    kind      jsonb := jsonb_build_object('queue', channel.name, 'reason', reason);
    moved_key text := case when channel.amqp is not null then leat_core.amqp_queue_name(channel) end;
begin
    if leat_core.amqp_argument(channel.amqp, 'x-dead-letter-routing-key') = '' then
        channel.dead_letter_key := coalesce(channel.dead_letter_key, '');
    end if;
    return array(
        select row(m.n, m.n, entry.id, entry.mode, null, null, channel.id, m.id, coalesce(m.origin, m.id), null, null, m.priority,
            m.routing_key, null, null, actor, m.headers)::leat.arrival
        from (
            select row_number() over (order by i.id) as n, i.id, i.origin, p.priority,
                coalesce(channel.dead_letter_key, k.key) as routing_key,
                coalesce(r.headers, '{}') || jsonb_build_object('leat-deaths',
                        case when (d.deaths #> '{0,count}') = '1' and o.headers ? 'CC'
                            then jsonb_set(d.deaths, '{0,keys}', (d.deaths #> '{0,keys}')
                                || jsonb_path_query_array(o.headers, 'strict $.CC[*] ? (@.type() == "string")', silent => true))
                            else d.deaths end)
                    || case when o.headers is not null and channel.dead_letter_key is not null then '{"amqp-keys": null}'::jsonb else '{}' end as headers
            from leat.queue_runs r
            cross join lateral ( -- a moved message fails under the key with which AMQP consumers get it (leat_core.readdress)
                select coalesce(case when r.headers #>> '{leat-moved-to,queue}' = channel.name then moved_key end, r.routing_key)
            ) k (key)
            cross join lateral (
                select jsonb_build_array(
                        coalesce((jsonb_agg(d.death) filter (where d.death @> kind)) -> 0, jsonb_build_object(
                            'at', to_char(now_ at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'), 'keys', jsonb_build_array(k.key),
                            'from', r.headers #> '{leat-deaths,0,to}'))
                        || kind || jsonb_build_object('to', entry.name, 'count', coalesce(sum((d.death ->> 'count')::integer) filter (where d.death @> kind), 0) + 1)
                        || case when channel.amqp is not null and bool_or(d.death @> kind)
                            then jsonb_build_object('lastFrom', r.headers #> '{leat-deaths,0,to}') else '{}' end
                        || case when channel.amqp is null and reason in ('expired', 'queue_full') and (r.deliveries > 0 or r.mark is not null)
                            then '{"sent": true}'::jsonb else '{}' end
                        || case when leat_core.amqp_argument(channel.amqp, 'x-queue-type') = 'quorum' then '{"quorum": true}'::jsonb else '{}' end)
                    || coalesce(jsonb_agg(d.death order by d.n) filter (where not d.death @> kind), '[]') as deaths
                from jsonb_array_elements(r.headers -> 'leat-deaths') with ordinality d (death, n)
            ) d
            cross join lateral unnest(r.ids, r.origins) i (id, origin)
            cross join lateral leat_core.uncapped_priority(r.rank, channel.max_priority, coalesce(i.origin, i.id)) p
            left join lateral ( -- messages with extra routing keys, which are dropped once a dead_letter_key applies
                select e.headers
                from leat_core.event(coalesce(i.origin, i.id)) e
                where (channel.amqp is not null or channel.dead_letter_key is not null) and e.headers ? 'amqp-keys'
                  and (r.headers ? 'amqp-keys') is not true
            ) o on true
            where r.ctid = any (runs)
        ) m
        order by m.n);
end
$$;

-- Returns the priority with which a message leaves its queue. If the queue may have capped it at its maximum, that is
-- the priority of its origin. The planner inlines this function.
create function leat_core.uncapped_priority(rank smallint, max_priority smallint, origin bigint) returns table (priority smallint)
language sql stable as $$
    select greatest(9 - rank, case when 9 - rank = max_priority then (select e.priority from leat_core.event(origin) e) end)::smallint
$$;
