-- These functions count the messages that a policy would remove immediately. Their channel argument may have settings
-- that are not stored yet.

-- Counts the oldest messages that exceed the limit of a dropOldest queue, in the order of
-- leat_core.drop_oldest.
create function leat_core.beyond_limit(channel leat.channels) returns bigint
language plpgsql set search_path = '' as $$
begin
    if channel.overflow <> 'dropOldest' or channel.limit_messages + channel.limit_bytes = 0 then
        return 0;
    end if;
    perform leat_core.need_views();
    return (
        select count(*)
        from (
            select row_number() over newest as messages,
                sum(case when channel.limit_bytes > 0 then (
                    select octet_length(e.payload) from leat_core.event(coalesce(i.origin, i.id)) e) end) over newest as bytes
            from leat.queue_runs r
            cross join lateral unnest(r.ids, r.origins) i (id, origin)
            where r.channel_id = channel.id and r.state <= $DELAYED
            window newest as (order by r.state = $DELAYED and not leat_core.marks_backoff(r.returned) desc, i.id desc)
        ) m
        where leat_core.excess(m.messages, channel.limit_messages, channel.amqp, 'x-max-length') > 0
            or leat_core.excess(m.bytes, channel.limit_bytes, channel.amqp, 'x-max-length-bytes') > 0);
end
$$;

-- Counts the dead letters of a queue, or the messages of a stream, that exceed their retention.
create function leat_core.beyond_retention(channel leat.channels) returns bigint
language plpgsql set search_path = '' as $$
declare
    now_   timestamptz := clock_timestamp();
    stream record;
    kept   bigint; -- the first offset that fits retention_bytes
    excess bigint;
begin
    if channel.dead_letter_retention > '0' then
        perform leat_core.need_views();
        return (
            select coalesce(sum(cardinality(r.ids)), 0)
            from leat.queue_runs r
            where r.channel_id = channel.id and r.state = $DEAD and r.died_at < now_ - channel.dead_letter_retention and not (r.fifo and leat_core.is_held(r)));
    elsif channel.kind <> 'stream' then
        return 0;
    end if;
    select s.first_offset, h.next_offset, h.bytes - s.first_bytes as bytes into stream
    from leat.streams s
    join leat.stream_ends h on h.channel_id = s.channel_id
    where s.channel_id = channel.id;
    kept := stream.first_offset;
    excess := stream.bytes - nullif(channel.retention_bytes, 0);
    while excess > 0 loop
        select kept + count(*), excess - sum(m.bytes) into kept, excess
        from (
            select m.bytes, sum(m.bytes) over (order by m.stream_offset) - m.bytes as before
            from leat_core.stream_sizes(channel.id, kept, 5000) m
        ) m
        where m.before < excess;
    end loop;
    return greatest(kept, stream.next_offset - nullif(channel.retention_messages, 0), case when channel.retention_age > '0' then
        leat_core.offset_at(channel.id, now_ - channel.retention_age, stream.first_offset, stream.next_offset) end) - stream.first_offset;
end
$$;

-- Returns a channel with the settings of a patch. Its key policyArguments replaces the arguments from AMQP policies.
create function leat_core.patched_channel(channel leat.channels, patch jsonb) returns leat.channels
language sql stable as $$
    select jsonb_populate_record(channel, leat_core.with_room_for_base_delay(patch, channel.max_delay) || jsonb_build_object('amqp', case
        when not patch ? 'policyArguments' then channel.amqp
        when patch -> 'policyArguments' = 'null' then channel.amqp - 'policyArguments'
        else jsonb_set(channel.amqp, '{policyArguments}', patch -> 'policyArguments') end))
$$;

-- Returns a value that changes exactly when a queue gets a new limit. No other change of its policy evicts messages, even if a
-- recovery has put the queue over its limit. leat_core.excess tells an AMQP limit of 0 from one of 1.
create function leat_core.limit_of(queue leat.channels) returns jsonb
language sql stable as $$
    select jsonb_build_array(queue.overflow, leat_core.excess(0, queue.limit_messages, queue.amqp, 'x-max-length'),
        leat_core.excess(0, queue.limit_bytes, queue.amqp, 'x-max-length-bytes'))
$$;

-- Counts the messages that a patch of a channel's policy would drop.
create function leat_core.dropped_by(channel leat.channels, patch jsonb) returns bigint
language plpgsql set search_path = '' as $$
declare
    wanted  leat.channels := leat_core.patched_channel(channel, patch - 'dead_letter_to');
    dropped bigint := 0;
begin
    if leat_core.limit_of(wanted) <> leat_core.limit_of(channel) then
        dropped := leat_core.beyond_limit(wanted);
    end if;
    if (wanted.retention_age, wanted.retention_bytes, wanted.retention_messages, wanted.dead_letter_retention)
        <> (channel.retention_age, channel.retention_bytes, channel.retention_messages, channel.dead_letter_retention)
    then
        dropped := dropped + leat_core.beyond_retention(wanted);
    end if;
    return dropped;
end
$$;
