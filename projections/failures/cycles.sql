-- Dead-letter targets may form a cycle, as between a work queue and its retry queue, and a message may go round for as long as
-- consumers reject it. But expiries and evictions need no consumer, so a cycle of these alone would never end. So these queues
-- get no copy of such a dead letter, which then stays in its queue:
--
-- - the queue itself;
-- - a queue in which the message has died since a consumer last failed it, unless an operator has just sent it here;
-- - a queue whose eviction has caused this one. The copy would evict the next message there, and so on through the whole queue.
--
-- The other queues behind the target get their copies, as in RabbitMQ. But if the forward would only repeat the one that has
-- brought the message here, they have one already.

-- Dead-letters the messages that a full queue evicts. Their copies may make other queues evict, in nested calls. The setting
-- leat.evicting tells those calls which queues came before them, and leat.evictions counts the calls.
create function leat_core.dead_letter_evicted(channel leat.channels, now_ timestamptz, runs tid[]) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    max_evictions constant integer := 50; -- bounds the time, and the depth: PostgreSQL's default stack lasts for over 100
    earlier       integer[] := leat_core.evicting_queues();
    evictions     integer := case when earlier = '{}' then 1 else current_setting('leat.evictions')::integer + 1 end;
    done          text;
begin
    if evictions > max_evictions then
        done := leat_core.dead_letter_runs(channel, now_, 'leat', 'queue_full', null, runs, targets => '{}');
        return;
    end if;
    done := set_config('leat.evicting', (earlier || channel.id)::text, true) || set_config('leat.evictions', evictions::text, true);
    done := leat_core.dead_letter_runs(channel, now_, 'leat', 'queue_full', null, runs);
    done := set_config('leat.evicting', earlier::text, true);
end
$$;

-- Returns the queues whose evictions are under way in this transaction.
create function leat_core.evicting_queues() returns integer[]
language sql as $$
    select coalesce(nullif(current_setting('leat.evicting', true), ''), '{}')::integer[]
$$;

-- Finds those of the unmixed runs whose forward to the channel entry would close a cycle. Each row has some of them, and the queues
-- and streams that may still get their copies. reason is expired or queue_full.
create function leat_core.find_cycles(channel leat.channels, entry leat.channels, reason text, runs tid[])
returns table (cyclic tid[], targets integer[])
language plpgsql as $$ -- runs under its callers' settings
declare
    barred integer[] := leat_core.evicting_queues() || channel.id;
begin
    if runs = '{}' or not leat_core.may_lead_back(entry.id, barred, runs) then
        return;
    end if;
    return query
    with copies as materialized (
        select t.tid, t.target_id,
            t.target_id = any (barred) or (q.name = any (leat_core.unattended_deaths(r.headers))
                and t.tid not in (select leat_core.redriven_runs(channel.id, runs))) is true as closes_cycle,
            t.target_id = channel.id and r.headers #>> '{leat-deaths,0,to}' = entry.name and t.routing_key = r.routing_key as repeats
        from leat_core.forward_targets(channel, entry, reason, runs) t
        cross join lateral (select r.headers, r.routing_key from leat.queue_runs r where r.ctid = t.tid offset 0) r
        cross join lateral (select c.name from leat.channels c where c.id = t.target_id offset 0) q
    )
    select array_agg(r.tid), coalesce(r.targets, '{}')
    from (
        select c.tid, case when bool_or(c.repeats or c.closes_cycle and c.target_id = entry.id) is not true
            then array_agg(c.target_id order by c.target_id) filter (where not c.closes_cycle) end as targets
        from copies c
        group by c.tid
        having bool_or(c.closes_cycle)
    ) r
    group by r.targets;
end
$$;

-- Reports whether links, whatever they match, lead from the channel entry to one of some queues, or to a queue in which the runs have
-- died. Mostly none does, which spares routing their messages twice.
create function leat_core.may_lead_back(entry integer, queues integer[], runs tid[]) returns boolean
language plpgsql as $$ -- runs under its callers' settings
begin
    return exists (
        with recursive upstream (id) as (
            select unnest(queues)
            union
            select (select c.id from leat.channels c where c.name = d.name and c.deleted_at is null)
            from (select distinct unnest(leat_core.unattended_deaths(r.headers)) as name from leat.queue_runs r where r.ctid = any (runs)) d
            union
            select l.source_id
            from upstream u
            cross join lateral (select l.source_id from leat.links l where l.target_id = u.id offset 0) l
        )
        select from upstream u where u.id = entry);
end
$$;

-- Returns the queues and streams that would get copies of each run, and under which key, if the queue forwarded it to the channel entry.
create function leat_core.forward_targets(channel leat.channels, entry leat.channels, reason text, runs tid[])
returns table (tid tid, target_id integer, routing_key text)
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    copies leat.arrival[] := leat_core.dead_copies(channel, now(), 'leat', entry, runs, reason);
    routes record := leat_core.route_copies(copies, null);
begin
    runs := array(select r.ctid from leat.queue_runs r, unnest(r.ids) i (id) where r.ctid = any (runs) order by i.id); -- one for each copy
    return query
    select runs[c.n], entry.id, c.routing_key from unnest(copies) c where entry.kind <> 'exchange'
    union
    select runs[f.n], f.channel, f.key from unnest(routes.msg_indexes, routes.channels, routes.keys) f (n, channel, key);
end
$$;

-- Returns the routes of copies that enter one channel, as leat_core.write_messages takes them. Unless targets is null, it returns
-- only the routes to those channels.
create function leat_core.route_copies(
    copies leat.arrival[], targets integer[], out msg_indexes integer[], out channels integer[], out keys text[]
)
language plpgsql as $$ -- runs under its callers' settings
begin
    select coalesce(array_agg(f.n), '{}'), coalesce(array_agg(f.channel), '{}'), coalesce(array_agg(f.key), '{}') into msg_indexes, channels, keys
    from (select array_agg(c.routing_key) as keys, array_agg(c.headers) as headers, array_agg(c.origin_id) as origins from unnest(copies) c) c
    cross join lateral leat_core.route(copies[1].channel_id, c.keys, c.headers, c.origins) r
    cross join lateral unnest(r.msg_indexes, r.channels, r.keys) f (n, channel, key)
    where targets is null or f.channel = any (targets);
end
$$;

-- Returns the names of the queues in which a message has died since a consumer last failed it. headers are those of its run.
create function leat_core.unattended_deaths(headers jsonb) returns text[]
language sql immutable strict as $$
    select array_agg(d.queue)
    from (
        select d.death ->> 'queue' as queue, bool_and(d.death ->> 'reason' in ('expired', 'queue_full')) over (order by d.n) as unattended
        from jsonb_array_elements(headers -> 'leat-deaths') with ordinality d (death, n)
    ) d
    where d.unattended
$$;

-- Returns those runs of a queue whose messages an operator has sent there.
create function leat_core.redriven_runs(queue integer, runs tid[]) returns setof tid
language plpgsql as $$ -- runs under its callers' settings
begin
    return query
    with given as materialized (
        select r.ctid as tid, r.first_id from leat.queue_runs r where r.ctid = any (runs)
    ), arrived as materialized ( -- a full join prevents a nested loop plan
        select array_agg(g.tid) as runs, a.routed
        from given g
        full join leat_core.arrivals(queue, array(select g.first_id from given g order by 1), retained => true) a on a.id = g.first_id
        group by a.routed
    )
    select unnest(a.runs) from arrived a where (select e.data ->> 'cause' from leat_core.event(a.routed) e) = 'redrive';
end
$$;
