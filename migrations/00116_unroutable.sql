-- +goose Up

-- A constant default rewrites no row.
alter table leat.channel_minutes
    add unroutable bigint not null default 0,
    add last_unroutable bigint not null default 0;
comment on column leat.channel_minutes.unroutable is 'of an exchange: those of published that reached no queue or stream';
comment on column leat.channel_minutes.last_unroutable is 'the ID of the last of them; 0: there is none';

create table leat.default_exchange_minutes (
    exchange   text not null,
    minute     timestamptz not null,
    published  bigint not null,
    unroutable bigint not null,
    vhost      text not null,
    queue      text not null,
    primary key (exchange, minute)
) with (fillfactor = 50);
comment on table leat.default_exchange_minutes is 'ephemeral: Counts the recent publishes to the default exchanges of AMQP. The log cannot, because a message for a missing queue has no event.';
comment on column leat.default_exchange_minutes.exchange is 'amq.default with the prefix of its virtual host, or (unknown) for all virtual hosts that do not exist';
comment on column leat.default_exchange_minutes.queue is 'with vhost: the missing queue that the last unroutable message named';
