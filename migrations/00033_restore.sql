create table leat.archive_restore (
    singleton     boolean primary key default true check (singleton),
    archive       text not null,
    until         text,
    last_position bigint,
    notes         text[] not null default '{}'
);
comment on table leat.archive_restore is 'log: One row while leat restore is unfinished. No broker starts until it is gone.';
comment on column leat.archive_restore.archive is 'a digest of the archive''s files';
comment on column leat.archive_restore.last_position is 'where the restored log ends; null until it has been loaded, verified and cut';
