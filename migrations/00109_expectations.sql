-- +goose Up

alter table leat.channels
    add expected_alerts text[] not null default '{}',
    add expected_wait interval not null default '0';
comment on column leat.channels.expected_alerts is 'names of the alerts that are normal for the channel';
comment on column leat.channels.expected_wait is 'of a queue or stream: how long a message may wait without an alert; 0 leaves that to the rules';

alter table leat.vhosts add expectations jsonb;
comment on column leat.vhosts.expectations is 'by name: expected alerts and waits of the queues that match a pattern';

alter table leat.schedules add previous_message_id bigint;
comment on column leat.schedules.previous_message_id is 'the message of the run before the last';
