-- Restarts leases that have lost more than a tenth of their duration to a slow commit, even if they have expired. The
-- leases array has the duration for each delivery (null: the queue's lease), and allowance is extra time for this
-- call's own commit. Returns the messages that each delivery still has.
--
-- A lease starts before its delivery commits, but the consumer gets the messages only afterwards. So after a slow
-- commit, the broker calls this before handing them over. Until then, its row in leat.slow_commits keeps the sweeper
-- from ending the lease.
create function leat_core.restart_leases(queue integer, deliveries bigint[], leases interval[], allowance interval)
returns table (delivery bigint, message_ids bigint[], lease_until timestamptz)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_mergejoin = off as $$
declare
    channel leat.channels;
    late    record;
    one     record;
    now_    timestamptz := clock_timestamp();
begin
    perform leat_core.need_views();
    select c.* into channel from leat.channels c where c.id = queue;
    leases := array(select leat_core.lease_of(channel, leases[n]) from generate_subscripts(deliveries, 1) n order by n);
    -- Lock only the deliveries whose lease needs a restart, because any row lock makes this commit wait for a disk
    -- flush too.
    select array_agg(distinct r.delivery) as deliveries, array_agg(i.id) as ids into late
    from unnest(restart_leases.deliveries, leases) d (delivery, lease)
    join leat.queue_runs r on r.delivery = d.delivery and r.state = $IN_FLIGHT
    cross join lateral unnest(r.ids) i (id)
    where r.delivery = any (restart_leases.deliveries) -- or a hash join could read all runs in flight
      and coalesce(r.due_at < now_ + 0.9 * d.lease, false); -- coalesce keeps the planner off the index runs_due
    if late.deliveries is not null then
        perform leat_core.lock_lanes(late.deliveries, late.ids);
        perform leat_core.lock_receipts(array[queue], late.deliveries, late.ids);
        now_ := clock_timestamp();
        for one in
            select d.delivery, d.lease
            from unnest(restart_leases.deliveries, leases) d (delivery, lease)
            where d.delivery = any (late.deliveries)
        loop
            perform leat_core.move_runs(now_, 'message.extended', queue, 'leat',
                array(select r.ctid from leat.queue_runs r where r.delivery = one.delivery and r.state = $IN_FLIGHT), now_ + one.lease + allowance);
        end loop;
    end if;
    return query
    select r.delivery, array_agg(i.id), min(r.due_at)
    from leat.queue_runs r
    cross join lateral unnest(r.ids) i (id)
    where r.delivery = any (restart_leases.deliveries) and r.state = $IN_FLIGHT
    group by r.delivery;
end
$$;
