-- Recreates the publication for streams, unless another broker already has. seen is the oid that this broker saw, or ''
-- for no publication. The lock timeout is short, because other brokers do this at the same time, and the table may be
-- locked. Only the owner of the log may publish it, so the function runs with the owner's rights.
create function leat_core.make_publication(seen text) returns void
language plpgsql security definer set search_path = '' set lock_timeout = '5s' as $$
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('publication'), 1);
    if coalesce((select p.oid from pg_catalog.pg_publication p where p.pubname = 'leat_streams')::text, '') <> seen then
        return;
    end if;
    drop publication if exists leat_streams;
    create publication leat_streams
        for table leat.events (position, at, stream_offset, channel_id, routing_key, content_type, headers, message_ids, origin_ids, data, payload)
        where (stream_offset is not null)
        with (publish = 'insert', publish_via_partition_root = true);
end
$$;
