-- +goose Up

alter type leat.event_kind add value if not exists 'log.advanced';

create unlogged table leat.witness (
    singleton boolean primary key default true check (singleton)
);
comment on table leat.witness is 'ephemeral: One row, which only a clean restart keeps. PostgreSQL empties an unlogged table after a crash, in a backup and on a standby.';
insert into leat.witness default values;

alter table leat.home
    add column started_at   timestamptz,
    add column port         integer,
    add column hosts        text[],
    add column cluster_name text,
    add column files_at     timestamptz,
    add column backup_at    timestamptz,
    add column replaced_at  timestamptz default clock_timestamp(),
    add column advanced     bigint;
comment on column leat.home.started_at is 'when the server was started';
comment on column leat.home.hosts is 'the addresses of the server, and under a failover manager those of its standbys; an empty string for a Unix socket';
comment on column leat.home.cluster_name is 'the setting of that name, if it comes from the command line, where Patroni puts its scope';
comment on column leat.home.files_at is 'when PG_VERSION was created or copied; null if the owner may not read the server''s files';
comment on column leat.home.backup_at is 'when backup_label.old was written; null if there is none, or the owner may not read it';
comment on column leat.home.replaced_at is 'when a server was last proved to have replaced the one before it';
comment on column leat.home.advanced is 'the position of the last log.advanced event';
