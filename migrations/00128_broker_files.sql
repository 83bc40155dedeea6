-- A broker goes back to an earlier configuration file only if no running broker has another one.

alter table leat.brokers add column config_file text;
comment on column leat.brokers.config_file is 'digest of its --config file; empty if it has none, and null if that is not known';
