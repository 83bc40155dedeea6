-- +goose Up

alter table leat.republishes add column skip_links boolean;
comment on column leat.republishes.skip_links is 'true: the copies stay in the target, and follow none of its links; otherwise null';
