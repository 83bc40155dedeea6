-- +goose Up

alter table leat.republishes
    add column acked_by text,
    add column listed integer,
    add column again boolean;
comment on column leat.republishes.acked_by is 'a name or pattern of consumers: the range is that of their acks';
comment on column leat.republishes.listed is 'the number of ids that select the messages; the republish.started event has them';
comment on column leat.republishes.again is 'true: the copies get the header leat-recall; otherwise null';
