-- +goose Up

-- A constant default rewrites no row.
alter table leat.channel_minutes
    add rejected bigint not null default 0,
    add overflowed bigint not null default 0,
    add failed_after_ack bigint not null default 0;
comment on column leat.channel_minutes.rejected is 'those of dead_lettered that a nack has caused: failed attempts that retried and lease_expired do not count';
comment on column leat.channel_minutes.overflowed is 'those of purged that a full queue has dropped';
comment on column leat.channel_minutes.failed_after_ack is 'attempts that failed after the last ack of the minute, or all that failed if it has no ack';

alter table leat.channel_totals add failed bigint not null default 0;
comment on column leat.channel_totals.failed is 'attempts that ended with a retry, an expired lease or a dead letter';
