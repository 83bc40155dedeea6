-- Version numbers continue above 26, the highest one of format 1, so that brokers of every
-- earlier release refuse to start on this schema.

alter type leat.event_kind add value 'log.resealed';

create table leat.format1_log (
    singleton     boolean primary key default true check (singleton),
    last_position bigint not null
);
comment on table leat.format1_log is 'log: The end of the part of the log that format 1 wrote, whose seals use another digest form. Empty if there is none.';
