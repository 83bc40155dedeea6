-- +goose Up

alter table leat.points add reader bigint;
comment on column leat.points.reader is 'the number of the subscription that joined last, which no event has. Without a group, earlier ones cannot commit';
