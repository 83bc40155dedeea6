-- The queue in which a replication point parks the messages that it gives up on. With holdKeys, the point also parks the later
-- messages of their keys (projections/streams/held_keys.sql).

create function leat_core.holds_keys(p leat.points) returns boolean
language sql immutable as $$
    select p.failures ? 'holdKeys'
$$;

-- Returns the ID of a point's parking queue, or null if it has none or that was deleted.
create function leat_core.parking_queue(p leat.points) returns integer
language plpgsql stable set search_path = '' as $$
begin
    return (select q.id from leat.channels q where q.name = p.failures ->> 'parkIn' and q.deleted_at is null and q.kind = 'queue');
end
$$;

-- Returns the points that park in the queue of this name. The title names a point in an error.
create function leat_core.parking_points(queue text) returns table (channel_id integer, name text, title text, holds boolean)
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    return query
    select p.channel_id, p.name, format('point %s of stream %s', p.name, s.name), leat_core.holds_keys(p)
    from leat.points p
    join leat.channels s on s.id = p.channel_id
    where p.failures ->> 'parkIn' = queue and p.failures ->> 'parkIn' <> '';
end
$$;

-- Returns the title of the point that holds keys in a channel, or null.
create function leat_core.key_holder(channel leat.channels) returns text
language plpgsql stable set search_path = '' as $$
begin
    if channel.kind <> 'queue' then
        return null;
    end if;
    return (select min(p.title) from leat_core.parking_points(channel.name) p where p.holds);
end
$$;

-- Returns the offset of a parked copy's original, given the headers of its run. It is null for any other message.
create function leat_core.parked_offset(headers jsonb) returns numeric
language sql immutable as $$
    select case when jsonb_typeof(headers #> '{leat-parked,offset}') = 'number' then (headers #> '{leat-parked,offset}')::numeric end
$$;

-- Returns the copies that a point's parking queue has, in any state. Each has headers of its own, and so a run of its own.
create function leat_core.parked_copies(p leat.points) returns table (routing_key text, stream_offset numeric)
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
declare
    queue integer := leat_core.parking_queue(p);
begin
    if not exists (select from leat.views_alive) then
        raise exception 'The queue views are being rebuilt from the log: try again soon' using errcode = 'LE001';
    end if;
    return query
    select r.routing_key, leat_core.parked_offset(r.headers)
    from (
        select r.routing_key, r.headers from leat.queue_runs r where r.channel_id = queue and r.state <= $DELAYED
        union all
        select r.routing_key, r.headers from leat.queue_runs r where r.channel_id = queue and r.state = $IN_FLIGHT and r.first_id > 0
        union all
        select r.routing_key, r.headers from leat.queue_runs r where r.channel_id = queue and r.state = $DEAD
        union all
        select u.routing_key, u.headers from leat.unplaced u where u.channel_id = queue
    ) r;
end
$$;

-- Refuses to move a point that holds keys back to a message that is still parked. The queue's consumer would apply the copy
-- ahead of the messages before it.
create function leat_core.refuse_reset_before_parked(p leat.points, stream text, place bigint) returns void
language plpgsql stable set search_path = '' as $$
declare
    parked numeric;
begin
    if leat_core.holds_keys(p) then
        parked := (select max(c.stream_offset) from leat_core.parked_copies(p) c where c.stream_offset >= place);
    end if;
    if parked is not null then
        raise exception 'Point % of stream % cannot go back to offset %, because queue % still has the parked message at offset %. '
            'To rebuild the read model, stop its projectors and any other consumers of that queue, and purge the queue and its dead letters '
            '(leat purge, leat dead-letters purge, leat circuit close --all). Then empty the read model, delete its stored offsets and '
            'the rows of that queue''s inbox (by default with `delete from leat_inbox where consumer = %`), and repeat the reset.',
            p.name, stream, place, p.failures ->> 'parkIn', parked, quote_literal(p.failures ->> 'parkIn')
            using errcode = 'LE034', column = 'from';
    end if;
end
$$;
