-- +goose Up

-- The table begins empty, so the totals of an existing database count from the upgrade on.
create table leat.channel_totals (
    published          bigint not null,
    delivered          bigint not null,
    acked              bigint not null,
    expired            bigint not null,
    outlived           bigint not null,
    processing_seconds double precision not null,
    generation         integer not null,
    channel_id         integer not null,
    dead_lettered      jsonb not null,
    processed          jsonb not null,
    primary key (generation, channel_id)
) with (fillfactor = 50);
comment on table leat.channel_totals is 'read model: The counters of each channel, for metrics. Unlike leat.channel_minutes, they survive the retention of the log.';
comment on column leat.channel_totals.published is 'with copies';
comment on column leat.channel_totals.outlived is 'dead letters that deadLetterRetention has removed';
comment on column leat.channel_totals.processing_seconds is 'the sum of the times in processed';
comment on column leat.channel_totals.dead_lettered is 'counts by reason';
comment on column leat.channel_totals.processed is 'a histogram of the times from delivery to ack: counts by upper bound in nanoseconds, which is 1, 2.5 or 5 times a power of ten';
