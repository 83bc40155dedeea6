-- +goose Up

create table leat.nightly_archives (
    id            text primary key,
    location      text not null,
    archived_from bigint not null,
    archived_to   bigint not null,
    ran_at        timestamptz not null default clock_timestamp(),
    holding_since timestamptz,
    holding_at    timestamptz
);
comment on table leat.nightly_archives is 'ephemeral: The archives that leat archive has written more than once. Retention drops nothing that one of them lacks. Each run reports its archive again.';
comment on column leat.nightly_archives.id is 'the id in the archive''s manifest';
comment on column leat.nightly_archives.location is 'where the last run has found the archive, on its own host';
comment on column leat.nightly_archives.holding_since is 'when retention would have dropped its next partition, but for nightly archives';
comment on column leat.nightly_archives.holding_at is 'when retention has last confirmed holding_since';

create table leat.nightly_erasures (
    id            bigint generated always as identity primary key,
    archive       text not null references leat.nightly_archives on delete cascade,
    selection     json not null,
    last_position bigint not null,
    reason        text not null,
    due_at        timestamptz not null,
    selected      bigint[] not null,
    residues      json
);
alter table leat.nightly_erasures alter selection set statistics 0, alter residues set statistics 0; -- samples would outlast the rows
comment on table leat.nightly_erasures is 'secret: Erasures that have yet to reach a nightly archive, with the columns of leat.archive_erasures. A row goes when its erasure has, or with its archive.';
