-- Returns the end of the write-ahead log, or null if the server does not reveal it: on a standby,
-- and on Aurora without logical replication.
create function leat_core.wal_end() returns pg_lsn
language plpgsql set search_path = '' as $$
begin
    return pg_current_wal_lsn();
exception
    when object_not_in_prerequisite_state or feature_not_supported then return null;
end
$$;

-- Raises an error if the isolation level is stricter than read committed. This guards operations that take a lock and
-- must then see all earlier commits. The error is not a serialization failure, because a retry would not help.
create function leat_core.need_read_committed(work text) returns void
language plpgsql as $$ -- no SET clause: inherits the caller's planner settings and search path
begin
    if current_setting('transaction_isolation') in ('repeatable read', 'serializable') then
        raise exception '% requires the isolation level read committed, not %.', work, current_setting('transaction_isolation')
            using errcode = 'invalid_transaction_state', hint = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
    end if;
end
$$;
