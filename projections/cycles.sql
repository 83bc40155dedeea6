-- Dead-letter targets may form a cycle, as between a work queue and its retry queue, and a message may go round for as long as
-- consumers reject it. But expiries and evictions need no consumer, so a cycle of these alone would never end. Such a dead letter
-- is not forwarded, and stays in its queue, if a copy would enter one of these:
--
-- - the queue itself;
-- - a queue in which the message has died since a consumer last failed it, unless an operator has just sent it here;
-- - a queue whose eviction has caused this one. The copy would evict the next message there, and so on through the whole queue.

-- Dead-letters the messages that a full queue evicts. Their copies may make other queues evict, in nested calls. The setting
-- leat.evicting tells those calls which queues came before them.
create function leat_core.dead_letter_evicted(channel leat.channels, now_ timestamptz, runs tid[]) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    earlier integer[] := leat_core.evicting_queues();
    done    text := set_config('leat.evicting', (earlier || channel.id)::text, true);
begin
    done := leat_core.dead_letter_runs(channel, now_, 'leat', 'queue_full', null, runs);
    done := set_config('leat.evicting', earlier::text, true);
end
$$;

-- Returns the queues whose evictions are under way in this transaction.
create function leat_core.evicting_queues() returns integer[]
language sql as $$
    select coalesce(nullif(current_setting('leat.evicting', true), ''), '{}')::integer[]
$$;

-- Returns those of the unmixed runs that must not be forwarded to the channel entry. reason is expired or queue_full.
create function leat_core.cyclic_runs(channel leat.channels, entry leat.channels, reason text, runs tid[]) returns tid[]
language plpgsql as $$ -- runs under its callers' settings
declare
    max_nesting constant integer := 32; -- PostgreSQL's default stack lasts for about 100 evictions
    evicting    integer[] := leat_core.evicting_queues() || channel.id;
    closed      tid[];
    revisiting  tid[];
begin
    if entry.id = any (evicting) or cardinality(evicting) > max_nesting then
        return runs;
    elsif not leat_core.may_lead_back(entry.id, evicting, runs) then
        return '{}';
    end if;
    select array_agg(c.tid) filter (where c.closed), array_agg(c.tid) filter (where c.revisits and not c.closed) into closed, revisiting
    from (
        select t.tid, bool_or(q.name = any (leat_core.unattended_deaths(r.headers))) as revisits,
            -- The first expiry of a message is news to the target's other queues, so they get it. The next one ends the cycle.
            case when reason = 'expired' and (r.headers ? 'leat-deaths') is not true then bool_and(q.id = any (evicting))
                else bool_or(q.id = any (evicting)) end as closed
        from leat_core.forward_targets(channel, entry, reason, runs) t
        cross join lateral (select r.headers from leat.queue_runs r where r.ctid = t.tid offset 0) r
        cross join lateral (select c.id, c.name from leat.channels c where c.id = t.target_id offset 0) q
        group by t.tid, r.headers
    ) c;
    if revisiting is not null then
        revisiting := array(select unnest(revisiting) except select leat_core.redriven_runs(channel.id, revisiting));
    end if;
    return coalesce(closed || revisiting, '{}');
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

-- Returns the queues and streams that would get copies of each run, if the queue forwarded it to the channel entry.
create function leat_core.forward_targets(channel leat.channels, entry leat.channels, reason text, runs tid[])
returns table (tid tid, target_id integer)
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    copies record;
    routes record;
begin
    if entry.kind <> 'exchange' then
        return query select unnest(runs), entry.id;
    end if;
    if not entry.linked then
        return;
    end if;
    select array_agg(c.routing_key) as keys, array_agg(c.headers) as headers, array_agg(c.origin_id) as origins into copies
    from unnest(leat_core.dead_copies(channel, now(), 'leat', entry, runs, reason)) c;
    routes := leat_core.route(entry.id, copies.keys, copies.headers, copies.origins);
    runs := array(select r.ctid from leat.queue_runs r, unnest(r.ids) i (id) where r.ctid = any (runs) order by i.id); -- one for each copy
    return query select distinct runs[f.n], f.channel from unnest(routes.msg_indexes, routes.channels) f (n, channel);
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
