-- +goose Up

alter table leat.archive_erasures add searched_to bigint not null default 0;
comment on column leat.archive_erasures.searched_to is 'the archive is searched up to here, and selected has the messages that were found';
comment on column leat.archive_erasures.selected is 'the messages that the erasure has found in the archive, or in the log before its complete part begins';

alter table leat.archiver add held_at bigint;
comment on column leat.archiver.held_at is 'retention drops nothing after this position, because an erasure has yet to reach the files';
