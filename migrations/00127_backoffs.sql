-- +goose Up

comment on column leat.queue_runs.returned is 'ready: the position at which it became ready after its publish; null: it has been ready since. '
    'Delayed in a standard queue: minus first_id if a failure has set its due time, and otherwise null';

alter table leat.checkpoint_runs add column backoff boolean;
comment on column leat.checkpoint_runs.backoff is 'true: it is delayed in a standard queue, and a failure has set its due time';

alter table leat.queue_sizes add column first_backoff bigint;
comment on column leat.queue_sizes.first_backoff is 'in a queue that evicts, no run in a backoff begins below the lowest value of its rows; all null: there is none';
