-- Raises an error if the current statement comes from an outdated broker. Brokers of schema formats 1 and 2 never
-- notice an upgrade, and later ones take up to a second (migrations.Watch). leat_core.fence detects them by their
-- application_name or, if the URL overrides that, leat_core.append by their catalog events. Their statements differ
-- from an application's by a leading comment that names a Go package.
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
