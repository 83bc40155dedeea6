-- Returns the whole state of a schedule, as the data of a schedule.declared event.
create function leat_core.schedule_data(s leat.schedules) returns jsonb
language sql stable set search_path = '' as $$
    select jsonb_build_object(
        'schedule', s.name, 'cron', s.cron, 'zone', s.zone, 'routing_key', s.routing_key, 'payload', replace(encode(s.payload, 'base64'), chr(10), ''),
        'content_type', s.content_type, 'headers', s.headers, 'priority', s.priority, 'ttl', s.ttl, 'actor', s.actor,
        'overlap', s.overlap, 'paused', s.paused, 'next_at', s.next_at, 'due_at', s.due_at, 'message_id', s.message_id::text,
        'previous_message_id', s.previous_message_id::text, 'regular_message_id', s.regular_message_id::text, 'skipped_since', s.skipped_since)
$$;

-- Makes a schedule, or gives it other settings, and returns whether it is new. spec has columns of
-- leat.schedules, the name of the channel, and the payload in base64. A pause stays as it is.
create function leat_core.declare_schedule(spec jsonb, actor text) returns boolean
language plpgsql set search_path = '' as $$
declare
    s        leat.schedules;
    existing leat.schedules;
    channel  leat.channels;
begin
    perform leat_core.lock_topology();
    channel := leat_core.live_channel(spec ->> 'channel');
    select x.* into existing from leat.schedules x where x.name = spec ->> 'name' for update;
    s := jsonb_populate_record(existing, spec - 'payload');
    s.channel_id := channel.id;
    s.payload := decode(spec ->> 'payload', 'base64');
    s.paused := coalesce(existing.paused, '');
    if s.overlap = 'skip' and channel.kind <> 'queue' then
        raise exception 'can be skip only if the schedule publishes to a queue' using errcode = 'LE003', column = 'overlap';
    end if;
    if (s.cron, s.zone) = (existing.cron, existing.zone) then
        s.next_at := existing.next_at;
    end if;
    if (s.channel_id, s.overlap) <> (existing.channel_id, existing.overlap) then
        s.skipped_since := null;
    end if;
    if (s.channel_id, s.cron, s.zone, s.routing_key, s.payload, s.content_type, s.headers, s.priority, s.ttl, s.overlap) is distinct from
        (existing.channel_id, existing.cron, existing.zone, existing.routing_key, existing.payload, existing.content_type, existing.headers,
            existing.priority, existing.ttl, existing.overlap)
    then
        perform leat_core.record_catalog('schedule.declared', s.channel_id, actor, leat_core.schedule_data(s));
    end if;
    return existing.name is null;
end
$$;

-- Pauses a schedule or, if the reason is empty, resumes it at the time next. The schedule has to exist.
create function leat_core.pause_schedule(schedule text, reason text, next timestamptz, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    s leat.schedules;
begin
    select x.* into strict s from leat.schedules x where x.name = schedule for update;
    if s.paused = reason then
        return;
    end if;
    s.paused := reason;
    s.skipped_since := null;
    if reason = '' then
        s.next_at := next;
    end if;
    perform leat_core.clear_schedule_failure(schedule);
    perform leat_core.record_catalog('schedule.declared', s.channel_id, actor,
        leat_core.schedule_data(s) || jsonb_build_object('declared_at', s.declared_at));
end
$$;

create function leat_core.clear_schedule_failure(schedule text) returns void
language sql set search_path = '' as $$
    update leat.schedules s set failure = null, failed_at = null where s.name = schedule and s.failure is not null
$$;

-- Records a run of a schedule, in the transaction that has locked its row and published the message.
create function leat_core.advance_schedule(schedule text, next timestamptz, due timestamptz, message bigint, manual boolean default false)
returns void
language sql set search_path = '' as $$
    select leat_core.clear_schedule_failure(schedule);
    select leat_core.record_catalog('schedule.advanced', s.channel_id, 'leat',
        jsonb_build_object('schedule', s.name, 'next_at', next, 'due_at', due, 'message_id', message::text,
            'previous_message_id', s.message_id::text)
        || case when manual then '{}' else jsonb_build_object('regular_message_id', message::text, 'skipped_since', null) end)
    from leat.schedules s
    where s.name = schedule;
$$;

-- Skips the runs of a locked schedule that are due from first until before next, because its last regular one is
-- unfinished. The times are in RFC 3339.
create function leat_core.skip_schedule(schedule text, first text, next text) returns void
language plpgsql set search_path = '' as $$
declare
    s leat.schedules := (select x from leat.schedules x where x.name = schedule);
begin
    perform leat_core.clear_schedule_failure(schedule);
    perform leat_core.append('schedule.skipped', s.channel_id, 'leat', null,
        jsonb_build_object('schedule', s.name, 'from', first, 'before', next, 'reason', 'overlap', 'message_id', s.regular_message_id::text));
    perform leat_core.record_catalog('schedule.advanced', s.channel_id, 'leat',
        jsonb_build_object('schedule', s.name, 'next_at', next::timestamptz, 'skipped_since', coalesce(s.skipped_since, s.next_at)));
end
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
