-- +goose Up

-- With a publication FOR ALL TABLES, PostgreSQL refuses updates and deletes in a table that has no
-- replica identity. Unlogged tables need one too, because --durable-views makes them logged.
do $$
declare
    keyless regclass;
begin
    for keyless in
        select c.oid
        from pg_catalog.pg_class c
        where c.relnamespace = 'leat'::regnamespace and c.relkind = 'r' and c.relreplident = 'd'
          and pg_has_role(c.relowner, 'usage')
          and not exists (select from pg_catalog.pg_index i where i.indrelid = c.oid and i.indisprimary)
    loop
        execute format('alter table %s replica identity full', keyless);
    end loop;
end
$$;

-- Returns the current WAL timeline, or null if the server does not reveal it. Aurora refuses WAL
-- functions unless logical replication is enabled.
create function leat_core.timeline() returns bigint
language plpgsql set search_path = pg_temp as $$
begin
    return ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint;
exception
    when object_not_in_prerequisite_state or feature_not_supported then return null;
end
$$;

create or replace view leat.identity as
select s.system_identifier as cluster, d.oid as database,
    coalesce(leat_core.timeline(), (select h.timeline from leat.home h), 1) as timeline
from pg_control_system() s, pg_database d
where d.datname = current_database();

create unlogged table leat.topology_writer (
    singleton   boolean primary key default true check (singleton),
    transaction xid8 not null
);
comment on table leat.topology_writer is 'ephemeral: the last transaction that held the topology lock. Writing it fails for a transaction whose snapshot is older.';
