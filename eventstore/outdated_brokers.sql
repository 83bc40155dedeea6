-- Brokers of formats 1 and 2 never notice an upgrade, and later ones only within a second (migrations.Watch).
-- leat_core.fence recognizes them by the name of their sessions. If the URL sets another name,
-- leat_core.append recognizes their catalog events. Their statements begin with a comment that
-- names a package, which tells them from an application.
create function leat_core.refuse_outdated_broker() returns text
language plpgsql set search_path = '' as $$
begin
    if current_query() ~ '^-- (commands|eventstore|projections|replication|async)\.' then
        raise exception 'A newer leat has upgraded this database. This broker may no longer write to it: replace it.'
            using errcode = 'read_only_sql_transaction';
    end if;
    return '';
end
$$;
