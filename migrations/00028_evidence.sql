-- +goose Up

alter table leat.brokers
    add column served_at  timestamptz not null default clock_timestamp(),
    add column resumed_at timestamptz,
    add column downtime   interval not null default '0';
comment on column leat.brokers.served_at is 'when the broker last proved that it can serve clients, and reported the channels that they use';
comment on column leat.brokers.resumed_at is 'end of its last outage; null: it had none';
comment on column leat.brokers.downtime is 'total length of its outages';

create unlogged table leat.last_crash (
    singleton boolean primary key default true check (singleton),
    position  bigint not null
);
comment on table leat.last_crash is 'ephemeral: the end of the log after the last crash or failover, which may have lost deliveries of earlier messages. A crash empties the table, and a broker fills it again.';
insert into leat.last_crash (position) select 0 from leat.views_alive;

create index channels_fallback on leat.channels ((amqp ->> 'fallback')) where deleted_at is null and amqp ->> 'fallback' is not null;
