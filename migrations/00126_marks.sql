-- +goose Up

create type leat.mark as enum ('sent', 'interrupted');
comment on type leat.mark is 'What a message remembers of its earlier deliveries, apart from the attempts. sent: a consumer has had it. interrupted: it has also lost an attempt because its consumer stopped.';

alter table leat.queue_runs add column mark leat.mark;
comment on column leat.queue_runs.mark is 'the greatest mark in the data of the messages'' events; null: none';
alter table leat.checkpoint_runs add column mark leat.mark;
