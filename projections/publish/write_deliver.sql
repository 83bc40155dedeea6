-- Direct delivery: new messages go to a waiting consumer in the transaction that publishes them, so they are never
-- ready. The events and the read models are those of a publish followed by a claim.

-- Reports whether a queue's settings let a parcel be delivered at once. It has to fit into one run, or one for each FIFO key.
-- The planner inlines this function and the next.
create function leat_core.is_deliverable(now_ timestamptz, queue leat.channels, p leat.parcel) returns boolean
language sql immutable as $$
    select (queue.paused <> '' or queue.key_concurrency > 0 or queue.max_priority > 9 or p.due_at > now_ or p.expires_at <= now_
        or cardinality(p.ids) > case when queue.mode = 'fifo' then 100 else p.run_size end) is not true
$$;

-- Returns the first ready message of a standard queue above an id, if there is one. Listing each priority lets the scan skip
-- the dead index entries of old messages.
create function leat_core.first_ready_after(queue integer, claimed_upto bigint) returns table (id bigint)
language sql stable as $$
    select r.first_id from leat.queue_runs r
    where r.channel_id = queue and r.state = $READY and not r.fifo and r.rank = any ('{0,1,2,3,4,5,6,7,8,9}') and r.first_id > claimed_upto
    order by r.rank, r.first_id
    limit 1
$$;

-- Leases a parcel to a consumer, and returns the delivery. Returns null and changes nothing if a claim
-- could deliver other messages first, or could not deliver these yet. claimed_upto is the message id that the broker's
-- claims have reached.
create function leat_core.deliver_parcel(now_ timestamptz, queue leat.channels, p leat.parcel, consumer text, until timestamptz, claimed_upto bigint)
returns bigint
language plpgsql as $$ -- runs under its callers' settings
declare
    drawn bigint;
begin
    if not leat_core.is_deliverable(now_, queue, p) then
        return null;
    end if;
    drawn := nextval('leat.position_seq');
    if queue.mode = 'standard' then
        insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, keys, expires_at, ids, origins,
            delivery, deliveries, due_at, owner)
        select queue.id, false, p.ids[1], $IN_FLIGHT, 9 - coalesce(p.priority, 0), p.routing_key, case when p.routing_key is null then p.keys end,
            p.expires_at, p.ids, p.origins, drawn, 1, until, consumer
        where (select r.id from leat_core.first_ready_after(queue.id, claimed_upto) r) is null;
    else
        -- The caller holds the append locks, so a FIFO key without a row in leat.lanes cannot get such a row or a
        -- circuit meanwhile.
        with runs as (
            insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, expires_at, ids, origins,
                delivery, deliveries, due_at, owner)
            select queue.id, true, min(m.id), $IN_FLIGHT, 9, m.key, p.expires_at, array_agg(m.id), array_agg(m.origin) filter (where m.origin is not null),
                drawn, 1, until, consumer
            from (select unnest(p.keys) as key, unnest(p.ids) as id, unnest(p.origins) as origin order by 1, 2) m
            where not exists (select from leat.unplaced) and not exists (
                select from (select unnest(p.keys) as key) k
                where (select l.state from leat.lanes l where l.channel_id = queue.id and l.routing_key = k.key order by l.turn desc limit 1) <> $LANE_GONE
                   or (select c.state from leat.circuits c where c.channel_id = queue.id and c.routing_key = k.key) <> 'closed')
            group by m.key
            returning routing_key, first_id, cardinality(ids) as size
        )
        insert into leat.lanes (channel_id, routing_key, head_id, state, in_flight)
        select queue.id, r.routing_key, r.first_id, $LANE_IN_FLIGHT, r.size from runs r;
    end if;
    if not found then
        return null;
    end if;
    insert into leat.events (position, at, kind, channel_id, actor, delivery, due_at, message_ids)
    values (drawn, now_, 'message.delivered', queue.id, consumer, drawn, until, p.ids);
    return drawn;
end
$$;
