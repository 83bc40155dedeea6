-- Returns the settled position (up to which no append is still open), and makes the caller's commit flush the
-- write-ahead log past it. That includes the events of SQL callers' asynchronous commits, and the state of the
-- sequence. The result is valid only after the commit. known is an earlier result, which needs no second flush. With
-- replicated, the commit also waits for synchronous standbys. It then fails in a session that is read-only because
-- they are away (pgsession/abandon.go).
create function leat_core.durable_position(known bigint, replicated boolean) returns bigint
language plpgsql security definer set search_path = '' as $$
declare
    settled bigint := leat_core.settled_position();
begin
    if settled <> known and (not current_setting('transaction_read_only')::boolean or replicated and current_setting('leat.stalled', true) = 'on') then
        if not replicated or current_setting('synchronous_commit') = 'off' then
            perform set_config('synchronous_commit', 'local', true);
        end if;
        perform setval('leat.flush_seq', 1); -- a commit flushes only if it has written something
    end if;
    return settled;
end
$$;
