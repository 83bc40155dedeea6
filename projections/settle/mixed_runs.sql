-- How the messages of a routing key are found in mixed runs. An index of their keys would slow down each batched
-- publish. Instead, the log's key index gives the ids of the key's messages, and the run of an id begins shortly before
-- it.

-- The message ids in a mixed run differ by less than this value. leat.wide_runs has the exceptions.
create function leat_core.mixed_width() returns integer
language sql immutable as $$
    select 2048
$$;

-- Reduces the number of messages per run (size) until the ids within any run would differ by less than
-- leat_core.mixed_width. ids must be in ascending order.
create function leat_core.narrow_size(ids bigint[], inout size integer)
language plpgsql immutable as $$
begin
    for i in 1 .. cardinality(ids) loop
        while ids[least(i + size - 1, cardinality(ids))] - ids[i] >= leat_core.mixed_width() loop
            size := size - 1;
        end loop;
    end loop;
end
$$;

-- Fills leat.wide_runs, which tracks the runs whose ids lie unusually far apart, once after an upgrade. Returns whether
-- it has done so. Runs only shrink, so the table stays valid.
create function leat_core.find_wide_runs() returns boolean
language plpgsql set search_path = '' as $$
begin
    perform from leat.wide_runs w where w.channel_id = 0 for update skip locked;
    if not found then
        return false;
    end if;
    delete from leat.wide_runs;
    insert into leat.wide_runs (channel_id, first_id, last_id)
    select w.channel_id, lower(w.ids), upper(w.ids) - 1
    from (
        select r.channel_id, unnest(range_agg(int8range(r.ids[1], r.ids[cardinality(r.ids)], '[]'))) as ids
        from (select q.channel_id, q.ids, q.keys from leat.queue_runs q union all select u.channel_id, u.ids, u.keys from leat.unplaced u) r
        where r.keys is not null and r.ids[cardinality(r.ids)] - r.ids[1] >= leat_core.mixed_width()
        group by r.channel_id
    ) w;
    return true;
end
$$;

-- Returns the first waiting mixed run of each priority, for the ready runs (delayed = 0) and the delayed ones.
create function leat_core.first_mixed_runs(queue integer) returns table (delayed integer, rank integer, first_id bigint)
language sql stable as $$
    with recursive fronts (delayed, rank, first_id) as (
        values (0, -32768, null::bigint), (1, -32768, null)
        union all
        select f.delayed, n.rank, n.first_id
        from fronts f
        cross join lateral (
            select r.rank, r.first_id from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = f.delayed and r.routing_key is null
              and r.rank > f.rank
            order by r.routing_key, r.rank, r.first_id
            limit 1
        ) n
    )
    select * from fronts f where f.first_id is not null
$$;

-- Returns id ranges that cover all messages with a given routing key and id >= low that have entered a queue. Returns
-- null if that would exceed the budget of log lookups (most).
create function leat_core.key_ids(queue integer, key text, low bigint, most integer) returns int8multirange
language plpgsql stable as $$ -- runs under its callers' settings
declare
    tail         bigint := greatest(low, (select s.high from leat.key_spans s order by s.low desc limit 1)); -- the key index does not cover the log from this position on
    ids          int8multirange;
    events       bigint[] := '{}';
    search_range record;
begin
    if tail = low or tail < leat_core.active_from() then
        return int8multirange(int8range(low, null));
    end if;
    -- Include all ids in the unindexed tail of the log, and extend the range down to the lowest id of a copy logged
    -- there, because copies get their ids before their event gets its position.
    select int8multirange(int8range(least(tail, min(e.id)), null)) into ids
    from (
        select case when e.kind = 'message.copied' then e.message_ids[1] end as id
        from leat_core.active_events() e
        where e.channel_id = queue and e.message_ids is not null and e.position >= tail
        limit 64 * most -- allow 64 events per budgeted lookup, because sequential reads are far cheaper
    ) e
    having count(*) < 64 * most;
    while low < tail loop
        search_range := leat_core.search_index(key, null, array[queue], low, tail - 1, false, most + 1);
        events := events || search_range.positions;
        if ids is null or cardinality(events) > most then
            return null;
        elsif search_range.positions is null then
            ids := ids + int8multirange(int8range(search_range.first, search_range.last, '[]'));
        end if;
        low := search_range.last + 1;
    end loop;
    return ids + (
        select coalesce(range_agg(int8range(coalesce(c.ids[1], p), coalesce(c.ids[cardinality(c.ids)], p), '[]')), '{}')
        from unnest(events) p
        left join lateral (select e.message_ids as ids from leat_core.event(p) e where e.kind = 'message.copied' limit 1) c on true);
end
$$;

-- Returns ranges that include the first_id of each waiting mixed run that contains a key. It tries the key index and a
-- scan of all mixed runs with a growing budget, so that neither a long backlog nor a key with a long history is
-- expensive by itself.
create function leat_core.mixed_ranges(queue integer, key text) returns int8multirange
language plpgsql stable as $$ -- runs under its callers' settings
declare
    most integer := 4;
    ids  int8multirange;
begin
    while ids is null loop
        perform from generate_series(0, 1) d (delayed)
        cross join lateral (
            select from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = d.delayed and r.routing_key is null
            offset 0
        ) r
        offset 16 * most limit 1;
        if not found then
            return '{[0,)}';
        end if;
        ids := leat_core.key_ids(queue, key, (select min(f.first_id) from leat_core.first_mixed_runs(queue) f), most);
        most := 4 * most;
    end loop;
    return (
        select range_agg(int8range(least(lower(i) - leat_core.mixed_width(), (
            select w.first_id from leat.wide_runs w where w.channel_id = c and w.last_id >= lower(i) order by w.last_id limit 1)), upper(i)))
        from unnest(ids) i, unnest(array[0, queue]) c);
end
$$;
