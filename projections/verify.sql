-- Compares leat.lanes, the per-key state of FIFO queues, with the queued messages: a key without its row there would
-- never be delivered.
create function leat_core.verify_lanes() returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' as $$
    select 0::bigint, channel_id,
        case when r.in_flight is not null then jsonb_build_object('table', 'lanes', 'routing_key', routing_key, 'in_flight', r.in_flight) end,
        case when l.in_flight is not null then
            jsonb_build_object('table', 'lanes', 'routing_key', routing_key, 'in_flight', l.in_flight, 'state', l.state) end
    from (
        select r.channel_id, r.routing_key, coalesce(sum(cardinality(r.ids)) filter (where r.state = $IN_FLIGHT), 0) as in_flight
        from leat.queue_runs r
        where r.fifo and r.state <= $IN_FLIGHT
        group by 1, 2
    ) r
    full join (select l.* from leat.lanes l where l.state <> $LANE_GONE) l using (channel_id, routing_key)
    where l.in_flight is distinct from coalesce(r.in_flight, 0) or (l.state = $LANE_IN_FLIGHT and l.in_flight = 0)
$$;

-- Drops the checkpoint if it differs from the log. A checkpoint is a copy of the views, so a rebuild would restore any
-- corruption in it. It is kept if the log has gaps, because it may then be the only record of some messages.
create function leat_core.drop_wrong_checkpoint() returns void
language plpgsql set search_path = '' set work_mem = '4MB' as $$
begin
    if not exists (select from leat.checkpoints) or exists (select from leat.log_gaps) then
        return;
    end if;
    perform from unnest('{true,false}'::boolean[]) u (checkpoint)
    cross join lateral leat_core.fold(u.checkpoint) f
    group by f.id, f.channel_id, greatest(f.state, $DELAYED), f.rank, f.routing_key, f.deliveries, f.delivery, f.due_at, f.expires_at, f.owner,
        f.cause, f.died_at, coalesce(f.origin, f.id), f.headers
    having sum(case when u.checkpoint then 1 else -1 end) <> 0
    limit 1;
    if found then
        with dropped as (delete from leat.checkpoints) delete from leat.checkpoint_runs;
    end if;
end
$$;
