-- Makes a schedule, or gives it other settings, and returns whether it is new. spec has columns of
-- leat.schedules, the name of the channel, and the payload in base64.
create function leat_core.declare_schedule(spec jsonb, actor text) returns boolean
language plpgsql set search_path = '' as $$
declare
    s        leat.schedules := jsonb_populate_record(null::leat.schedules, spec - 'payload');
    existing leat.schedules;
begin
    perform leat_core.lock_topology();
    s.channel_id := (leat_core.live_channel(spec ->> 'channel')).id;
    s.payload := decode(spec ->> 'payload', 'base64');
    select x.* into existing from leat.schedules x where x.name = s.name for update;
    if (s.channel_id, s.cron, s.zone, s.routing_key, s.payload, s.content_type, s.headers, s.priority, s.ttl) is distinct from
        (existing.channel_id, existing.cron, existing.zone, existing.routing_key, existing.payload, existing.content_type, existing.headers, existing.priority, existing.ttl)
    then
        perform leat_core.record_catalog('schedule.declared', s.channel_id, actor, jsonb_build_object(
            'schedule', s.name, 'cron', s.cron, 'zone', s.zone, 'routing_key', s.routing_key, 'payload', spec -> 'payload',
            'content_type', s.content_type, 'headers', s.headers, 'priority', s.priority, 'ttl', s.ttl, 'actor', s.actor,
            'next_at', case when (s.cron, s.zone) = (existing.cron, existing.zone) then existing.next_at else s.next_at end,
            'due_at', existing.due_at, 'message_id', existing.message_id::text,
            'previous_message_id', existing.previous_message_id::text));
    end if;
    return existing.name is null;
end
$$;

-- Records a run of a schedule, in the transaction that has locked its row and published the message.
create function leat_core.advance_schedule(schedule text, next timestamptz, due timestamptz, message bigint) returns void
language sql set search_path = '' as $$
    update leat.schedules s set failure = null, failed_at = null where s.name = schedule and s.failure is not null;
    select leat_core.record_catalog('schedule.advanced', s.channel_id, 'leat',
        jsonb_build_object('schedule', s.name, 'next_at', next, 'due_at', due, 'message_id', message::text,
            'previous_message_id', s.message_id::text))
    from leat.schedules s
    where s.name = schedule;
$$;

create function leat_core.delete_schedule(name text, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    channel integer;
begin
    select s.channel_id into channel from leat.schedules s where s.name = delete_schedule.name for update;
    if not found then
        raise exception 'There is no schedule %.', to_json(name) using errcode = 'LE104';
    end if;
    perform leat_core.record_catalog('schedule.deleted', channel, actor, jsonb_build_object('schedule', name));
end
$$;
