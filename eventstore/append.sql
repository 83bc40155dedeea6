-- Takes a shared lock on the position that was drawn last. Each transaction calls this function
-- before it draws its first position. So a reader of pg_locks knows a position up to which no
-- transaction is still open. A transaction takes the lock once, and notes this in a local setting.
-- A rollback undoes the setting together with the lock. The body is one expression, so that the
-- planner can inline it.
create function leat_core.fence() returns text
language sql as $$
    select case when coalesce(current_setting('leat.fenced', true), '') = '' then
        case when current_setting('application_name') in ('leat', 'leat/3', 'leat/4', 'leat/5') then leat_core.refuse_outdated_broker() else '' end ||
        set_config('leat.fenced', 'on' || pg_advisory_xact_lock_shared(
            leat_core.lock_class('fence'),
            mod(coalesce(pg_sequence_last_value('leat.position_seq'), 0), 2147483648)::integer)::text, true)
    end
$$;

-- Appends an event of any kind except message.published, and returns its position. An event about
-- the log itself (log.*) has no channel and an empty list of messages. So the index events_batches
-- contains the event. A separate index would slow down every publish.
create function leat_core.append(
    kind        leat.event_kind,
    channel_id  integer,
    actor       text,
    message_ids bigint[] default null,
    data        jsonb default null,
    delivery    bigint default null,
    due_at      timestamptz default null
) returns bigint
language plpgsql set search_path = '' as $$
declare
    appended bigint;
begin
    if not data ? 'version' and kind in ('user.created', 'user.altered', 'user.deleted', 'token.created', 'token.revoked', 'config.applied',
        'schedule.declared', 'schedule.deleted', 'relay.deleted', 'mirror.declared', 'mirror.skipped', 'mirror.deleted')
    then
        perform leat_core.refuse_outdated_broker();
    end if;
    perform leat_core.fence();
    insert into leat.events (kind, channel_id, actor, message_ids, data, delivery, due_at)
    values (kind, channel_id, actor, message_ids, data, delivery, due_at)
    returning position into appended;
    return appended;
end
$$;

-- Returns the highest position up to which every event is committed or rolled back for good. The
-- function reads the sequence first, and the locks in a later statement. A transaction that had
-- drawn a position by the first reading still holds its lock at the second reading, or has ended.
-- The caller must read the events up to this position in a later statement.
create function leat_core.settled_position() returns bigint
language plpgsql set search_path = '' as $$
declare
    last bigint;
    held bigint;
begin
    if pg_is_in_recovery() then -- a standby cannot see the primary's locks, so use the watermark that brokers write (replica.go)
        return (select coalesce(max(s.position), 0) from leat.settled s);
    end if;
    select s.last_value into last from leat.position_seq s;
    -- objid is the locked position modulo 2^31. A lock on a position after last gives a huge
    -- distance, and does not count.
    select max(h.distance) into held
    from (
        select mod(mod(last - l.objid::bigint, 2147483648) + 2147483648, 2147483648) as distance
        from pg_catalog.pg_locks l
        where l.locktype = 'advisory'
          and l.classid = leat_core.lock_class('fence')
          and l.objsubid = 2
          and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
    ) h
    where h.distance < 1073741824;
    return last - coalesce(held, 0);
end
$$;
