-- +goose Up

alter table leat.point_cursors add column client text, add column client_joined bigint;
comment on column leat.point_cursors.client is 'the actor name of the reader whose number is client_joined';
comment on column leat.point_cursors.client_joined is 'differs from the number of the owner if a broker that records no client has taken the partition';
