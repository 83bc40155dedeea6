-- +goose Up

alter table leat.queue_sizes add column passed jsonb;
comment on column leat.queue_sizes.since is 'of a merged row: no other row of the queue has a position below this one, except those of the transactions in passed';
comment on column leat.queue_sizes.passed is 'the open transactions that since has passed: by ID, the position of their fence; null: none';

alter table leat.queue_floors add column passed jsonb;
comment on column leat.queue_floors.passed is 'the open transactions that the floor has passed: by ID, the position of their fence; null: none';
