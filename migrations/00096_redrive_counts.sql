-- +goose Up

-- A constant default rewrites no row.
alter table leat.channel_minutes add corrected bigint not null default 0, add redriven bigint not null default 0;
comment on column leat.channel_minutes.corrected is 'those of recovered that a correction has replaced';
comment on column leat.channel_minutes.redriven is 'those of recovered that have moved to another channel';
