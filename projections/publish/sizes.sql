-- The size of a queue with a limit (limits.sql) is the sum of its rows in leat.queue_sizes. A change of the queue adds a row, and
-- needs no lock for that. Each publish first merges the rows into one, under the queue's append lock. That keeps them few, and it
-- makes a publish with an older snapshot fail, instead of trusting an outdated size.
--
-- While a session holds an old snapshot, the index keeps the deleted rows. So a scan starts at a lower bound stored in the newest
-- merged row, which is raised from time to time (eventstore/scan_bounds.sql).

-- Returns the lower bound of a queue's rows, if it has one. The planner inlines this function and the next.
create function leat_core.size_bound(queue integer) returns table (since bigint, passed jsonb)
language sql stable as $$
    select least(m.since, leat_core.fallback_position(m.passed)), m.passed
    from leat.queue_sizes m
    where m.channel_id = queue and m.since is not null
    order by m.position desc
    limit 1
$$;

-- Returns the rows whose sum is a queue's size.
create function leat_core.size_rows(queue integer) returns setof leat.queue_sizes
language sql stable as $$
    select * from leat.queue_sizes s where s.channel_id = queue and s.position >= coalesce((select b.since from leat_core.size_bound(queue) b), 0)
$$;

-- Merges the rows of each queue into one, and returns the sizes in the order of the queues. The caller has taken their append
-- locks in an earlier statement. A transaction with an old snapshot sees a deleted row, and gets a serialization failure.
--
-- A caller that has read all rows passes the lowest position of each queue. That also finds a row below its bound, which releases
-- before 1.13.0 could leave behind.
create function leat_core.merge_sizes(queues integer[], lowest bigint[] default null, out messages bigint[], out bytes bigint[])
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    bounds     bigint[];
    old_passed jsonb[];
    new_passed jsonb[];
    raised     bigint;
    step       record;
begin
    select array_agg(least(lowest[n], coalesce(b.since, 0))), array_agg(b.passed) into bounds, old_passed
    from generate_subscripts(queues, 1) n
    left join lateral leat_core.size_bound(queues[n]) b on true;
    new_passed := old_passed;
    if pg_sequence_last_value('leat.position_seq') - 200 > any (bounds) then
        if current_setting('transaction_isolation') = 'read committed' then
            step := leat_core.scan_bound();
            raised := step.upto;
            new_passed := array_fill(step.passed, array[cardinality(queues)]);
        else
            raised := pg_sequence_last_value('leat.position_seq');
            new_passed := array(select leat_core.private_bound(b.since, b.passed) from unnest(bounds, old_passed) b (since, passed));
        end if;
    end if;
    with old as (
        delete from leat.queue_sizes s
        where s.ctid = any (array(
            select r.tid
            from generate_subscripts(queues, 1) n
            cross join lateral (
                select s.ctid as tid from leat.queue_sizes s
                where s.channel_id = queues[n] and s.position >= least(bounds[n], leat_core.fallback_position(old_passed[n])) -- one may just have ended
                offset 0
            ) r))
        returning s.channel_id, s.messages, s.bytes, s.first_backoff
    ), totals as (
        select t.channel_id, max(t.n) as n, coalesce(sum(t.messages), 0)::bigint as messages, coalesce(sum(t.bytes), 0)::bigint as bytes,
            min(t.first_backoff) as first_backoff
        from (
            select o.*, null as n from old o
            union all
            select queues[n], null, null, null, n from generate_subscripts(queues, 1) n
        ) t
        group by t.channel_id
    ), merged as ( -- its position is read last, so that it is not below its own bound
        insert into leat.queue_sizes (channel_id, position, since, passed, messages, bytes, first_backoff)
        select t.channel_id, pg_sequence_last_value('leat.position_seq'), coalesce(raised, bounds[t.n]), new_passed[t.n], t.messages, t.bytes, t.first_backoff
        from totals t
    )
    select array_agg(t.messages), array_agg(t.bytes) into messages, bytes from (select * from totals order by n) t;
end
$$;

-- Adds to the sizes of queues. Each array has an element for each queue. The caller has called leat_core.fence.
create function leat_core.add_sizes(queues leat.channels[], messages bigint[], bytes bigint[]) returns void
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
begin
    insert into leat.queue_sizes (channel_id, position, messages, bytes)
    select (queues[n]).id, pg_sequence_last_value('leat.position_seq'), messages[n], bytes[n]
    from generate_subscripts(queues, 1) n
    where messages[n] > 0;
end
$$;

-- Takes the messages that a claim has picked away from the sizes of their queues. limited lists the queues that have a limit, and
-- by_bytes those of them that limit bytes. The caller has called leat_core.fence.
create function leat_core.subtract_picks(picks leat.pick[], limited integer[], by_bytes integer[]) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    if by_bytes is null then
        insert into leat.queue_sizes (channel_id, position, messages, bytes)
        select r.channel_id, pg_sequence_last_value('leat.position_seq'), -sum(p.upto - p.start + 1), 0
        from unnest(picks) p
        join leat.queue_runs r on r.ctid = p.tid
        where r.channel_id = any (limited)
        group by r.channel_id;
        return;
    end if;
    insert into leat.queue_sizes (channel_id, position, messages, bytes)
    select m.queue, pg_sequence_last_value('leat.position_seq'), -count(*), -coalesce(sum(octet_length(m.payload)) filter (where m.queue = any (by_bytes)), 0)
    from (
        select array_agg(r.channel_id) as queues, array_agg(o.id) as origins
        from unnest(picks) p
        join leat.queue_runs r on r.ctid = p.tid
        cross join lateral unnest((coalesce(r.origins, r.ids))[p.start:p.upto]) o (id)
        where r.channel_id = any (limited)
    ) picked
    cross join lateral rows from (unnest(picked.queues), leat_core.contents_at(picked.origins)) m (queue)
    group by m.queue;
end
$$;

-- Adds messages to the size of a queue, or takes them away if sign is -1. Does nothing if the queue has
-- no limit. origins are the messages that have the payloads. first_backoff is the lowest id of those that begin a
-- backoff (backoffs.sql). The caller has called leat_core.fence.
create function leat_core.add_size(queue integer, sign integer, origins bigint[], first_backoff bigint) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    insert into leat.queue_sizes (channel_id, position, messages, bytes, first_backoff)
    select c.id, (select s.last_value from leat.position_seq s), sign * cardinality(origins), case when c.limit_bytes = 0 then 0 else sign * (
        select coalesce(sum(octet_length(e.payload)), 0) from leat_core.contents_at(origins) e) end,
        case when leat_core.evicts(c) then first_backoff end
    from leat.channels c
    where c.id = queue and c.limit_messages + c.limit_bytes > 0 and origins <> '{}';
end
$$;

-- Returns the queues with a limit whose size or first_backoff in leat.queue_sizes is wrong, with the right values. The noted
-- size is null if that table has no row of the queue.
create function leat_core.wrong_sizes()
returns table (channel_id integer, messages bigint, bytes bigint, noted_messages bigint, noted_bytes bigint, first_backoff bigint,
    noted_first_backoff bigint)
language sql stable as $$
    select c.id, w.messages, w.bytes, s.messages, s.bytes, w.first_backoff, s.first_backoff
    from leat.channels c
    cross join lateral (
        select coalesce(sum(cardinality(r.ids)), 0)::bigint as messages,
            coalesce(sum(case when c.limit_bytes > 0 then (
                select sum(octet_length(e.payload)) from leat_core.contents_at(coalesce(r.origins, r.ids)) e) end), 0)::bigint as bytes,
            min(r.ids[1]) filter (where leat_core.marks_backoff(r.returned) and leat_core.evicts(c)) as first_backoff
        from (
            select q.ids, q.origins, q.returned from leat.queue_runs q where q.channel_id = c.id and q.state <= $DELAYED
            union all
            select u.ids, u.origins, null from leat.unplaced u where u.channel_id = c.id and u.state <= $DELAYED
        ) r
    ) w
    cross join lateral (
        select sum(z.messages)::bigint as messages, sum(z.bytes)::bigint as bytes, min(z.first_backoff) as first_backoff
        from leat.queue_sizes z
        where z.channel_id = c.id
    ) s
    where c.limit_messages + c.limit_bytes > 0 and c.deleted_at is null
      and ((w.messages, w.bytes) is distinct from (s.messages, s.bytes) or w.first_backoff < coalesce(s.first_backoff, 9223372036854775807))
$$;

-- Corrects the recorded sizes of queues with a limit, as needed after a rebuild or when a queue gets a limit. Requests
-- in progress at that moment may not have seen the limit and go uncounted, so brokers call this again later (sizes.go).
-- Calls must not overlap, or the same correction would be applied twice.
create function leat_core.mend_sizes(queue integer default null, scope int4multirange default null) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    perform leat_core.fence();
    insert into leat.queue_sizes (channel_id, position, messages, bytes, first_backoff)
    select w.channel_id, s.last_value, w.messages - coalesce(w.noted_messages, 0), w.bytes - coalesce(w.noted_bytes, 0), w.first_backoff
    from leat_core.wrong_sizes() w
    cross join leat.position_seq s
    where (queue is null or w.channel_id = queue) and leat_core.in_scope(w.channel_id, scope);
end
$$;
