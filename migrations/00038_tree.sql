-- +goose Up

create table leat.tree_segments (
    last_position  bigint primary key,
    first_position bigint not null,
    first_leaf     bigint not null,
    size           bigint not null,
    root           bytea not null,
    members        bytea not null,
    hashes         bytea not null,
    salts          bytea not null,
    channels       jsonb not null,
    resealed       bigint[] not null default '{}',
    checkpoint     text
);
create index tree_segments_size on leat.tree_segments (size, last_position);
-- Hashes do not compress, and PostgreSQL's statistics would keep salts after an erasure.
alter table leat.tree_segments alter hashes set storage external, alter salts set storage external, alter salts set statistics 0;
comment on table leat.tree_segments is 'log: The Merkle tree over the events, a row for each seal. Seals cannot be verified without it.';
comment on column leat.tree_segments.size is 'leaves of the tree up to last_position';
comment on column leat.tree_segments.members is 'which position has which leaf, for the events that are still in the log';
comment on column leat.tree_segments.salts is 'seeds of the salts of all fields that were not erased';
comment on column leat.tree_segments.channels is 'the names that the leaves have, by channel id';
comment on column leat.tree_segments.resealed is 'the log.resealed events about erasures of its events';
comment on column leat.tree_segments.checkpoint is 'size and root as a signed C2SP checkpoint; null: no broker had a key';

create table leat.log_origin (
    singleton boolean primary key default true check (singleton),
    origin    text not null,
    previous  text,
    restored  bigint not null
);
comment on table leat.log_origin is 'log: The name of this log in its checkpoints. Empty until the first one is signed.';
comment on column leat.log_origin.previous is 'the origin of the log that this one was restored from';
comment on column leat.log_origin.restored is 'the log.restored event with which the origin began, or 0';
