-- +goose Up

alter table leat.republishes
    add column in_order boolean,
    add column newer text,
    add column newer_messages bigint;
comment on column leat.republishes.in_order is 'true: a recall that copies in the order of its FIFO queue, where after_id is the last place that is done; otherwise null';
comment on column leat.republishes.newer is 'what the operator has chosen for newer messages of the selected keys: include or skip; null: nothing';
comment on column leat.republishes.newer_messages is 'those messages, whether copied or not; null: none';
