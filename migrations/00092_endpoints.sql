-- +goose Up

alter table leat.home
    drop column cluster_name,
    add column endpoints text[];
comment on column leat.home.endpoints is 'each host:port in the URL of a broker that has served this copy of the log; for the embedded server, its data directory';
comment on column leat.home.hosts is 'the IP addresses at which brokers have reached the server since its start; an empty string for a Unix socket';

alter table leat.mirror_checkpoints add column least_epoch bigint;
comment on column leat.mirror_checkpoints.least_epoch is 'a release up to 1.6.0 has sent even older messages to the target under this epoch, so they keep it';
update leat.mirror_checkpoints set least_epoch = epoch;
