-- AMQP reports the length of a queue with each basic.get and queue.declare. A counter would cost every publish, claim
-- and ack a write. So a long queue is counted once, and the caller keeps a tally: how many messages were waiting or in
-- flight at a log position up to which all writers had finished. The events since then tell how that number has
-- changed.

-- Counts the messages that a queue can deliver now, or that a stream holds. To avoid recounting a long queue, the
-- caller passes back three results of the previous call, or nulls: a log position (since), the number of messages
-- waiting or in flight at that position (held), and the rows read by the last full count (runs). Short queues get no
-- such cached count. since = 0 means that the queue needs one but has none yet.
create function leat_core.count_ready(queue text, inout since bigint, inout held bigint, inout runs bigint, out ready bigint)
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    channel leat.channels;
    settled bigint;
begin
    select c.* into channel from leat.channels c where c.name = queue and c.deleted_at is null;
    if channel.kind = 'stream' then
        ready := coalesce(
            (select h.next_offset from leat.stream_heads h where h.channel_id = channel.id order by h.next_offset desc limit 1)
            - (select s.first_offset from leat.streams s where s.channel_id = channel.id), 0);
        since := null;
        return;
    end if;
    if since is not null then
        settled := leat_core.settled_position(); -- read this position first, so that the next statement sees all events up to it
    end if;
    select t.* into since, held, runs, ready from leat_core.tally(channel, settled, since, held, runs) t;
end
$$;

-- Counts a queue's ready messages and updates the cached count, for leat_core.count_ready. It is declared stable so
-- that it reads leat.queue_runs and the log in one snapshot.
create function leat_core.tally(channel leat.channels, settled bigint, inout since bigint, inout held bigint, inout runs bigint, out ready bigint)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    short_queue_size constant integer := 200;
    now_             timestamptz := clock_timestamp();
    floor            record := leat_core.floor_of(channel.id);
    last_assigned    bigint := pg_sequence_last_value('leat.position_seq');
    usable           boolean := settled is not null and exists (select from leat.views_alive) and not exists (select from leat.unplaced);
    not_ready        bigint; -- messages in the queue that are not ready
    change           record;
begin
    if usable then
        select coalesce(sum(cardinality(r.ids)), 0) into not_ready
        from (
            select r.ids from leat_core.leased_runs(channel.id, floor.delivery) r
            union all
            select r.ids from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $DELAYED and r.first_id > 0 and coalesce(r.due_at > now_, false) and (r.expires_at <= now_) is not true
            union all
            select r.ids from leat.queue_runs r where r.expires_at <= now_ and r.state <= $DELAYED and coalesce(r.channel_id = channel.id, false)
        ) r;
    end if;
    -- Use the cached count if it belongs to this queue, and if reading the new events is cheaper than recounting.
    if usable and since between greatest(channel.epoch, leat_core.active_from(), last_assigned - runs) and settled then
        change := leat_core.held_change(channel.id, since, settled);
        ready := held + change.total - not_ready;
        if ready > short_queue_size then
            held := held + change.total - change.unsettled;
            since := settled;
            return;
        end if;
    end if;

    select count(*), coalesce(sum(cardinality(r.ids)) filter (where (r.expires_at <= now_) is not true), 0) into runs, ready
    from (
        select r.ids, r.expires_at from leat_core.ready_runs(channel.id, channel.max_priority, floor.ids) r where channel.mode = 'standard'
        union all -- delayed messages that are due, but that the sweeper has not yet made ready
        select r.ids, r.expires_at from leat.queue_runs r
        where (r.state = $IN_FLIGHT or (r.state = $DELAYED and not r.fifo)) and r.due_at <= now_ and coalesce(r.state = $DELAYED and r.channel_id = channel.id, false)
          and (select d.first_id from leat.queue_runs d where d.channel_id = channel.id and d.state = $DELAYED and d.first_id > 0 order by 1 limit 1) > 0
        union all
        select r.ids, r.expires_at from leat.queue_runs r
        where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $READY or r.due_at <= now_) and channel.mode = 'fifo'
    ) r;
    since := case when runs > short_queue_size then 0 end;
    held := null;
    if runs > short_queue_size and usable and last_assigned - settled < runs then
        held := ready + not_ready - (leat_core.held_change(channel.id, settled, settled)).total;
        since := case when held is null then 0 else settled end;
    end if;
end
$$;

-- Returns the net change in a queue's number of waiting and in-flight messages after each of two log positions: total
-- counts from the argument since, and unsettled from the argument settled. total is null if an event does not reveal
-- whether its messages were dead letters.
-- kinds: arrives + leaves + message.dead_lettered + message.recovered
create function leat_core.held_change(queue integer, since bigint, settled bigint, out total bigint, out unsettled bigint)
language plpgsql stable as $$ -- runs under its callers' settings
begin
    select case when count(c.messages) = count(*) then coalesce(sum(c.messages), 0) end, coalesce(sum(c.messages) filter (where c.position > settled), 0)
    into total, unsettled
    from (
        select e.position,
            case
                when e.kind in ('message.published', 'message.copied', 'message.recovered') then 1
                when e.kind in ('message.acked', 'message.expired') then -1
                when e.kind = 'message.dead_lettered' then case when e.data ->> 'reason' = 'expired' then 0 else -1 end -- an expired message was already subtracted for its message.expired event
                when e.kind = 'message.redriven' then case when e.data ? 'returned' then -1 else 0 end -- otherwise they were dead letters
                when e.kind = 'message.discarded' then case when e.delivery is not null then -1 end
                when e.kind = 'message.purged' and e.data ? 'held' then 0
                when e.kind = 'message.purged' then case e.data ->> 'reason' when 'queue_full' then -1 when 'cancelled' then -1 when 'retention' then 0 end
                else 0
            end * case
                when e.message_ranges is not null then (select sum(upper(r) - lower(r)) from unnest(e.message_ranges) r)
                else coalesce(cardinality(e.message_ids), 1)
            end as messages
        from leat_core.active_events() e
        where e.position > since and coalesce(e.channel_id = queue, false) -- coalesce keeps the planner on the primary key
    ) c;
end
$$;
