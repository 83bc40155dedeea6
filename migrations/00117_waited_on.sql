-- +goose Up

alter table leat.brokers add column waited_on text[];
comment on column leat.brokers.waited_on is 'names of the channels on which polls or subscriptions have waited between its last two reports';
