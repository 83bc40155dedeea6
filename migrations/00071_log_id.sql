-- +goose Up

alter type leat.event_kind add value if not exists 'log.named';

create table leat.log_identity (
    singleton boolean primary key default true check (singleton),
    id        text not null,
    name      text not null default ''
);
comment on table leat.log_identity is 'log: Which log this is. Empty until a broker opens the database.';
comment on column leat.log_identity.id is 'the same in every copy of the database; see leat.log_id()';
comment on column leat.log_identity.name is 'as the last log.named event has it';
