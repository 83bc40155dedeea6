-- Notifies the brokers, when this transaction commits, that these channels have new messages. Only SQL callers need it,
-- because a broker announces its own commits. NOTIFY serializes the commits of a database, so a broker that gets too
-- many notifications switches to fast polling, and needs none meanwhile (eventstore.Notifier).
create function leat_core.wake(channels integer[]) returns void
language plpgsql set search_path = '' as $$
declare
    ids text;
begin
    if exists (select from leat.listeners) then
        ids := (select string_agg(distinct c.id::text, ',') from unnest(channels) c (id));
        -- The id 0 stands for all channels.
        perform leat_core.notify(case when octet_length(ids) < 8000 then ids else '0' end);
    end if;
end
$$;

-- Sends a notification to the brokers when this transaction commits, but none if it is prepared for a
-- two-phase commit. Then the brokers find its changes by their regular checks.
create function leat_core.notify(payload text) returns void
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    added tid;
begin
    if current_setting('max_prepared_transactions') = '0' then
        perform pg_notify('leat', payload);
        return;
    end if;
    set constraints leat.notify_at_commit deferred; -- the caller may have made all constraints immediate
    insert into leat.notifications as n values (notify.payload) returning n.ctid into added;
    delete from leat.notifications n where n.ctid = added;
end
$$;
