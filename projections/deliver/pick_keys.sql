-- Prepares a standard queue for a claim by routing key, by splitting the first unexpired mixed runs that contain one of the keys.
-- If others is true, it also splits a page of the remaining mixed runs, so that a backlog of them is not searched
-- repeatedly. A transaction that may stay open should not lock those.
create function leat_core.unmix_ready(channel leat.channels, routing_keys text[], from_ids bigint[], wants integer[], others boolean) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    now_    timestamptz := clock_timestamp();
    any_key boolean;
begin
    if others and routing_keys is not null then -- serialize the splitting of rows, or a poll could skip the first message of its key
        perform pg_advisory_xact_lock(leat_core.lock_class('filter'), channel.id);
    end if;
    foreach any_key in array array[false, true] loop
        continue when case when any_key then not others else routing_keys is null end;
        perform leat_core.unmix_runs(array(
            select m.tid
            from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
            cross join lateral (
                select r.ctid as tid
                from leat.queue_runs r
                where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key is null
                  and r.rank = k.rank and r.first_id >= coalesce(from_ids[k.rank + 1], 0) and (any_key or r.keys && routing_keys)
                  and (r.expires_at <= now_) is not true
                order by r.routing_key, r.first_id
                for update skip locked
            ) m
            limit case when any_key then 50 else (select sum(w) from unnest(wants) w) end));
    end loop;
end
$$;

-- Returns the subset of routing keys for which a claim may find messages. If a claim would fail, it returns all of
-- them.
create function leat_core.ready_keys(queue integer, routing_keys text[]) returns text[]
language plpgsql stable
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off as $$
declare
    channel    leat.channels;
    from_ids   bigint[];
    first_rows record; -- the queue's first ready rows; if there are no more, per-key lookups are skipped
begin
    select c.* into channel from leat.channels c where c.id = queue and c.deleted_at is null and exists (select from leat.views_alive);
    if not found then
        return routing_keys;
    elsif channel.paused <> '' then
        return '{}';
    end if;
    from_ids := (leat_core.floor_of(queue)).ids;
    select count(*) as rows, array_agg(f.routing_key) as keys, bool_or(f.routing_key is null) as mixed into first_rows
    from (
        select r.routing_key from leat_core.ready_runs(queue, channel.max_priority, from_ids) r where channel.mode <> 'fifo'
        union all
        select l.routing_key from leat.lanes l
        where l.channel_id = queue and l.state = $LANE_READY and l.head_id >= coalesce(from_ids[1], 0) and channel.mode = 'fifo'
        limit cardinality(routing_keys)
    ) f;
    if first_rows.rows < cardinality(routing_keys) then
        return array(
            select unnest(routing_keys)
            intersect (
                select unnest(first_rows.keys)
                union all
                select unnest(r.keys) from leat_core.ready_runs(queue, channel.max_priority, from_ids) r where first_rows.mixed));
    elsif channel.mode = 'fifo' then
        return array(
            select k from unnest(routing_keys) k
            where (select l.state from leat.lanes l where l.channel_id = queue and l.routing_key = k order by l.turn desc limit 1) = $LANE_READY);
    elsif exists (select from leat.queue_runs r where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key is null) then
        return routing_keys; -- some rows mix several keys, so report all keys: polling them splits those rows
    end if;
    return array(
        select k from unnest(routing_keys) k
        where (select r.first_id from leat.queue_runs r where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key = k limit 1) > 0);
end
$$;
