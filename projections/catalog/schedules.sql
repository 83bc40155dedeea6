-- Reports whether the last regular message of a schedule is ready, delayed, in flight or held by a circuit in the
-- schedule's queue. One statement looks in all these places, so it cannot miss a message that moves between them.
--
-- That message is always the first of its run: it is published alone, runs only shrink, and leat_core.rebuild_views
-- begins a run with it. So each lookup is exact, except among the runs in flight, which have no index by ID.
create function leat_core.has_unfinished_message(schedule leat.schedules) returns boolean
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set jit = off as $$
declare
    queue   leat.channels := (select c from leat.channels c where c.id = schedule.channel_id);
    message bigint := schedule.regular_message_id;
    now_    timestamptz := clock_timestamp();
    key     text;
begin
    perform leat_core.need_views();
    if message is null then
        return false;
    end if;
    if queue.mode = 'fifo' then -- the schedule may have another key by now
        key := (select coalesce(e.routing_key, '') from leat_core.event(message) e);
    end if;
    -- An ordered range of one ID, unlike an equality, keeps the planner from scanning runs_key without a key.
    return exists (
        select
        from (
            select r.expires_at
            from generate_series(least(0, 9 - queue.max_priority), 9) k (rank)
            cross join lateral (
                select r.expires_at from leat.queue_runs r
                where r.channel_id = queue.id and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id between message and message
                order by r.first_id
                limit 1
            ) r
            union all
            select r.expires_at from leat_core.lane_runs(queue.id, key, message) r where r.first_id <= message
            union all
            (select r.expires_at from leat.queue_runs r
             where r.channel_id = queue.id and r.state = $DELAYED and r.first_id > 0 and r.first_id between message and message
             order by r.first_id)
            union all
            select u.expires_at from leat.unplaced u where u.channel_id = queue.id and u.first_id = message
        ) waiting
        where coalesce(waiting.expires_at > now_, true) -- after downtime, the sweeper may not have removed it yet
        union all
        select from leat.queue_runs r where r.channel_id = queue.id and r.state = $DEAD and r.first_id = message and leat_core.is_held(r)
        union all
        select from leat_core.leased_runs(queue.id, message) r where r.ids[1] = message);
end
$$;
