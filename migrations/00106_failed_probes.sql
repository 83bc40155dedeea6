-- +goose Up

alter table leat.circuits add probe_failed boolean not null default false;
comment on column leat.circuits.probe_failed is 'a probe has failed, and none was acked since. It is only a hint for batch consumers, so the log does not record it';
