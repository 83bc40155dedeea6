-- +goose Up

create unlogged sequence leat.point_waits;
comment on sequence leat.point_waits is 'Advances while somebody waits for a replication point, so that brokers store their automatic commits at once. Unlike a notification, it shows before the waiter commits.';
