-- The causes of a message are the array causedBy in the data of its message.published event.

-- Converts a causedBy JSON array to ids; null stays null.
create function leat_core.cause_ids(causes jsonb) returns bigint[]
language sql stable as $$
    select case when causes is not null then translate(causes::text, '[]', '{}')::bigint[] end
$$;

-- Returns the channel of each message or copy, or null if it is not found. The ids must be ascending.
--
-- Searching for a nonexistent id is slow, so with exact the function stops at the first one. Without exact the search
-- is cut short, and may miss a copy whose transaction made more than a thousand batches of copies.
create function leat_core.channels_of(ids bigint[], exact boolean) returns table (message_id bigint, channel_id integer)
language plpgsql stable rows 100
set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
declare
    copies       bigint[]; -- the last batch of copies found, which probably contains the next id
    channel      integer;  -- the channel of the last batch of copies found
    event_exists boolean;  -- an event has this position
begin
    for message_id, channel_id, event_exists in
        select m.id, case when m.payload is not null or m.headers ? 'leat-erased' then m.channel_id end, m.at is not null
        from rows from (unnest(ids), leat_core.contents_at(ids)) m (id)
    loop
        if not event_exists and (message_id = any (copies)) is not true then
            select c.message_ids, c.channel_id into copies, channel
            from (
                select e.message_ids, e.channel_id from leat_core.active_events() e
                where e.origin_ids is not null and e.position > message_id and message_id >= leat_core.active_from()
                order by e.position
                limit 1000
            ) c
            where message_id = any (c.message_ids)
            limit 1;
            if not found and (exact or message_id < leat_core.active_from()) then
                begin -- a subtransaction, rolled back to release the locks that it takes on old partitions
                    select c.message_ids, c.channel_id into copies, channel
                    from leat_core.closed_events(array[leat_core.copied_at(message_id, events => case when exact then 100000 else 1000 end)]) c;
                    raise sqlstate 'LE000';
                exception
                    when sqlstate 'LE000' then null;
                end;
            end if;
        end if;
        if not event_exists and message_id = any (copies) then
            channel_id := channel;
        end if;
        return next;
        exit when exact and channel_id is null;
    end loop;
end
$$;
