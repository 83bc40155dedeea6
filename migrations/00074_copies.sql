-- +goose Up

alter table leat.home
    add column branch         text not null default '',
    add column copy_id        uuid not null default gen_random_uuid(),
    add column copied_at      timestamptz,
    add column needs_takeover boolean not null default false,
    add column taken_over_at  timestamptz;
comment on column leat.home.branch is 'neon.timeline_id: a branch on Neon differs from its parent in nothing else';
comment on column leat.home.copy_id is 'which copy of the log this is; a failover keeps it, a restore or a branch draws a new one';
comment on column leat.home.copied_at is 'when a broker noticed that this is a copy; null if that was a release before 1.5.0';
comment on column leat.home.needs_takeover is 'this is a copy, and no operator has said that it replaces its original';
comment on column leat.home.taken_over_at is 'when an operator last said so';

-- A database that an earlier release has restored may have been in production ever since. It counts as a copy only if
-- it is still refused its archive. Even then its mirrors continue, because copied_at stays null.
update leat.home h
set branch = coalesce(current_setting('neon.timeline_id', true), ''),
    needs_takeover = exists (
        select from leat.archiver a
        where a.needs_takeover or a.archived_to > 0 and h.copied > greatest(a.owned_since, a.archived_to));

-- The view leat.identity needs these two functions before the function files are installed.
create or replace function leat_core.timeline() returns bigint
language plpgsql set search_path = pg_temp as $$
begin
    return ('x' || left(leat_core.if_available('pg_walfile_name', null::text), 8))::bit(32)::bigint;
end
$$;

create function leat_core.cluster() returns bigint
language plpgsql set search_path = pg_temp as $$
begin
    return leat_core.if_available('pg_control_system', null::bigint);
end
$$;

-- What the server does not reveal counts as unchanged. An operator sets leat.home.cluster to 0 to report a copy.
create or replace view leat.identity as
select coalesce(leat_core.cluster(), (select nullif(h.cluster, 0) from leat.home h), -1) as cluster,
    d.oid as database,
    coalesce(leat_core.timeline(), (select h.timeline from leat.home h), 1) as timeline
from pg_database d
where d.datname = current_database();
