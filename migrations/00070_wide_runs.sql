-- +goose Up

create table leat.wide_runs (
    first_id   bigint not null,
    last_id    bigint not null,
    channel_id integer not null,
    primary key (channel_id, last_id)
);
comment on table leat.wide_runs is 'read model: Disjoint ranges of ids in which earlier releases have left mixed runs that exceed leat_core.mixed_width.';
comment on column leat.wide_runs.channel_id is '0: any queue, until a broker has examined the runs in the background';

insert into leat.wide_runs (channel_id, first_id, last_id) select 0, 0, s.last_value from leat.position_seq s where s.is_called;

-- For each arrival of leat_core.write_messages, these attributes hold the index of its message.
alter type leat.written rename attribute ns to msg_indexes;
alter type leat.routing rename attribute ns to msg_indexes;
