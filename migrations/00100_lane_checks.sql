-- +goose Up

create table leat.lane_checks (
    channel_id integer primary key,
    next_key   text not null default ''
);
comment on table leat.lane_checks is 'ephemeral: The FIFO queues in which the sweeper has yet to look for keys that lost their lane under release 1.8.0.';

insert into leat.lane_checks (channel_id) select c.id from leat.channels c where c.mode = 'fifo' and c.deleted_at is null;
