-- +goose Up

create table leat.channel_hours (
    hour           timestamptz not null,
    published      bigint not null,
    copied         bigint not null,
    delivered      bigint not null,
    acked          bigint not null,
    retried        bigint not null,
    lease_expired  bigint not null,
    released       bigint not null,
    dead_lettered  bigint not null,
    recovered      bigint not null,
    expired        bigint not null,
    purged         bigint not null,
    discarded      bigint not null,
    corrected      bigint not null,
    redriven       bigint not null,
    rejected       bigint not null,
    waiting        bigint not null,
    dead           bigint not null,
    waiting_at_end bigint not null,
    dead_at_end    bigint not null,
    channel_id     integer not null,
    primary key (channel_id, hour)
);
comment on table leat.channel_hours is 'read model: The sums of leat.channel_minutes for the hours whose events retention has dropped. No rebuild could count them again, so they belong to no generation.';
comment on column leat.channel_hours.waiting is 'by how much the number of waiting messages changed; the same for dead';
comment on column leat.channel_hours.waiting_at_end is 'the number of waiting messages at the end of the hour; the same for dead_at_end';

create table leat.statistics_bounds (
    singleton     boolean primary key default true check (singleton),
    complete_from timestamptz,
    hourly_until  timestamptz
);
comment on table leat.statistics_bounds is 'read model: What retention has done to the statistics. Without a row, they have every minute since the beginning of the log.';
comment on column leat.statistics_bounds.complete_from is 'earlier counts are lost; null: none are';
comment on column leat.statistics_bounds.hourly_until is 'earlier counts are in leat.channel_hours; null: none are';
