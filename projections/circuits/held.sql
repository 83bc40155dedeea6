-- A held message has not failed, but only waits for its turn. So a cancellation or a purge removes it like a waiting one.

-- Locks and returns the runs that the circuits of these keys hold.
create function leat_core.lock_held(queue integer, keys text[]) returns tid[]
language plpgsql as $$ -- runs under its callers' settings
declare
    dead tid[] := array(
        select unnest(leat_core.lock_dead_of_key(queue, k.key, true))
        from unnest(keys) k (key)
        where (leat_core.circuit_of(queue, k.key)).state <> 'closed');
begin
    return array(select r.ctid from leat.queue_runs r where r.ctid = any (dead) and leat_core.is_held(r));
end
$$;

-- Removes locked runs of held messages, and returns the number of messages. A circuit whose probe is among them chooses
-- another. The caller has locked the keys in leat.lanes, and this function frees them.
create function leat_core.remove_held(queue integer, keys text[], runs tid[], actor text, reason text) returns bigint
language plpgsql as $$ -- runs under its callers' settings
declare
    now_    timestamptz := clock_timestamp();
    removed record := leat_core.move_runs(now_, 'message.purged', queue, actor, runs,
        data => jsonb_strip_nulls(jsonb_build_object('reason', reason, 'held', true)));
begin
    if removed.size > 0 then
        perform leat_core.leave_circuits(now_, array[queue], keys, removed.ids, false, actor);
    end if;
    perform leat_core.free_lanes(now_, array[queue], keys);
    return removed.size;
end
$$;

-- Cancels a message if a circuit holds it, and returns whether it did. The result is null if another transaction has
-- moved the message meanwhile, so that the caller has to look for it again.
create function leat_core.cancel_held(channel leat.channels, message_id bigint, actor text) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    run  record;
    runs tid[];
begin
    select r.ctid as tid, r.routing_key, r::leat.queue_runs as whole into run
    from leat.queue_runs r
    where r.channel_id = channel.id and r.state = $DEAD and r.first_id <= message_id and message_id = any (r.ids)
      and exists (select from leat.circuits c where c.channel_id = channel.id and c.state <> 'closed')
    order by r.first_id desc
    limit 1;
    if not found then
        return false;
    elsif leat_core.dead_kind(run.whole, leat_core.peek_circuit(channel.id, run.routing_key)) <> 'held' then
        return false;
    end if;
    perform leat_core.lock_lane(channel, run.routing_key);
    runs := array(
        select r.ctid from leat.queue_runs r
        where r.ctid = run.tid and r.state = $DEAD and message_id = any (r.ids) and leat_core.is_held(r)
        for update);
    runs := leat_core.split_runs(runs, leat_core.id_set(array[message_id]));
    return nullif(leat_core.remove_held(channel.id, array[run.routing_key], runs, actor, 'cancelled') > 0, false);
end
$$;
