-- +goose Up

alter table leat.consumer_orders add column delivery bigint, add column message_id bigint;
comment on column leat.consumer_orders.message_id is 'with delivery: the order names no consumer, but revokes this receipt of a cancelled message';
