-- Takes a shared advisory lock on the most recently assigned log position. Every transaction calls this before it
-- allocates its first position, so pg_locks reveals a position up to which all appending transactions have ended. A
-- transaction-local setting ensures that the lock is taken only once, and a rollback undoes both. The body is a single
-- expression, so that the planner can inline it.
create function leat_core.fence() returns text
language sql as $$
    select case when coalesce(current_setting('leat.fenced', true), '') = '' then
        case when nullif(current_setting('application_name'), 'leat/$SESSION_NUMBER') || '/' like 'leat/%'
            then leat_core.refuse_outdated_broker() else '' end ||
        set_config('leat.fenced', 'on' || pg_advisory_xact_lock_shared(
            leat_core.lock_class('fence'),
            mod(coalesce(pg_sequence_last_value('leat.position_seq'), 0), 2147483648)::integer)::text, true)
    end
$$;

-- Appends an event of any kind except message.published, and returns its position. An event about the log itself
-- (log.*) has no channel. It gets an empty message list instead of null, so that the partial index events_batches
-- covers it. A separate index for such events would slow down every publish.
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
    perform leat_core.fence();
    insert into leat.events (kind, channel_id, actor, message_ids, data, delivery, due_at)
    values (kind, channel_id, actor, message_ids, data, delivery, due_at)
    returning position into appended;
    return appended;
end
$$;

-- Returns how far the position that an advisory lock fences lies behind the last assigned one, or null if the lock is no fence.
-- objid is the position modulo 2^31, so a fence at an even newer position wraps around to a huge distance, and is ignored. The
-- planner inlines this function.
create function leat_core.fence_distance(classid oid, objid oid, objsubid smallint, last bigint) returns bigint
language sql immutable as $$
    select case when classid = leat_core.lock_class('fence') and objsubid = 2 and (last - objid::bigint) & 2147483647 < 1073741824
        then (last - objid::bigint) & 2147483647 end
$$;

-- Returns the highest log position up to which every event has been committed or rolled back. It reads the position
-- sequence first, and pg_locks in a later statement. That order guarantees that a transaction with a position up to the
-- value read has either ended or still shows its lock (leat_core.fence). The caller must read the events in a later
-- statement, so that its snapshot includes them.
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
    select max(leat_core.fence_distance(l.classid, l.objid, l.objsubid, last)) into held
    from pg_catalog.pg_locks l
    where l.locktype = 'advisory' and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database());
    return last - coalesce(held, 0);
end
$$;

create function leat.settled_position() returns bigint
language plpgsql security definer set search_path = pg_temp as $$
begin
    return leat_core.settled_position();
end
$$;
comment on function leat.settled_position is 'Returns the position up to which no event can still appear. Read the events in a later transaction.';

-- Raises an error if the current statement comes from an outdated broker. Brokers of schema formats 1 and 2 never
-- notice an upgrade, and later ones take up to a second (migrations.Watch). Their sessions are named leat, or leat/N with a lower number
-- than today's. leat_core.fence calls this only for names that begin so, because a regular expression would slow down every
-- write. A broker's statements differ from an application's by a leading comment that names a Go package.
create function leat_core.refuse_outdated_broker() returns text
language plpgsql set search_path = '' as $$
begin
    if ('0' || substring(current_setting('application_name'), '^leat(?:/|$)([0-9]{0,9})$'))::integer < $SESSION_NUMBER
        and current_query() ~ '^-- (commands|eventstore|projections|replication|async)\.' then
        raise exception 'A newer leat has upgraded this database. This broker may no longer write to it: replace it.'
            using errcode = 'read_only_sql_transaction';
    end if;
    return '';
end
$$;
