-- Cancelling from SQL, in the caller's transaction. See sql_api.sql.
create function leat.cancel(queue text, routing_key text) returns bigint
language plpgsql security definer set search_path = '' as $$
declare
    channel   leat.channels := leat_core.live_channel(queue, kind => 'queue');
    cancelled bigint;
begin
    if (octet_length(routing_key) between 1 and 255) is not true then
        raise exception 'routingKey must have 1 to 255 bytes' using errcode = 'LE003', column = 'routingKey';
    end if;
    cancelled := leat_core.cancel_key(channel.id, routing_key collate "default", leat_core.sql_actor(null));
    if cancelled > 0 then -- wake consumers: they may have skipped other messages in the rows locked here
        perform leat_core.wake(array[channel.id]);
    end if;
    return cancelled;
end
$$;
comment on function leat.cancel is 'Removes the ready, delayed and held messages of a routing key, and returns their number. Messages in flight and other dead letters stay.';
