-- +goose Up

alter table leat.archive_erasures add residues jsonb;
comment on column leat.archive_erasures.residues is 'the keys, offsets and producers of the messages, which lead to their traces in a damaged file after the intact files have lost them';
