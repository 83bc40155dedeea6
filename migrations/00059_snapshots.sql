-- +goose Up

-- Brokers fill both tables in the background. projections/snapshots.sql explains them.
create table leat.snapshots (
    position         bigint primary key,
    known_from       bigint not null,
    earliest         timestamptz,
    stretch          smallint not null,
    channels         integer[],
    circuit_events   bigint[],
    circuit_times    timestamptz[],
    circuit_messages bigint[]
);
comment on table leat.snapshots is 'read model: The positions at which leat.snapshot_chunks has the content of all queues. The events since the previous one are its span.';
comment on column leat.snapshots.known_from is 'before this position, messages may be missing that retention had dropped when the first snapshot was taken';
comment on column leat.snapshots.earliest is 'the lowest time in its span; null: the span has no event';
comment on column leat.snapshots.stretch is 'the next span is 2^stretch times as long as usual';
comment on column leat.snapshots.channels is 'the channels that existed; null: an earlier snapshot has this list and those of the circuits';
comment on column leat.snapshots.circuit_events is 'the events that decide the circuits that were not closed. After retention, their times and messages identify them';
create index snapshots_lists on leat.snapshots (position) where channels is not null;

-- An array is null if the column applies to none of the chunk's messages.
create table leat.snapshot_chunks (
    since      bigint not null,
    until      bigint not null,
    first_id   bigint not null,
    last_id    bigint not null,
    channel_id integer not null,
    state      smallint not null,
    skips      integer[] not null,
    untils     bigint[],
    origins    bigint[],
    copied     bigint[],
    changed    bigint[],
    delivered  bigint[],
    recovered  bigint[],
    attempts   integer[],
    priorities smallint[],
    due_ats    timestamptz[],
    primary key (since, first_id)
);
comment on table leat.snapshot_chunks is 'read model: Messages of a queue that share a state, from the snapshot at since to the last one before until. It has only numbers and times, and refers to the log for the rest.';
comment on column leat.snapshot_chunks.until is 'the highest of untils; the largest bigint while the newest snapshot has one of the messages';
comment on column leat.snapshot_chunks.skips is 'the nth id is first_id + n - 1 + skips[n], so that consecutive ids compress well';
comment on column leat.snapshot_chunks.untils is 'the first snapshot in which the message has changed or gone; null: until, for all';
comment on column leat.snapshot_chunks.origins is 'of copies: the id minus that of the origin';
comment on column leat.snapshot_chunks.copied is 'of copies: the position of the message.copied event';
comment on column leat.snapshot_chunks.changed is 'the position of the last event that has changed the message';
comment on column leat.snapshot_chunks.delivered is 'in flight: the position of the delivery';
comment on column leat.snapshot_chunks.recovered is 'the position of the last recovery';
comment on column leat.snapshot_chunks.priorities is 'as message.altered has last set it';
create index snapshot_chunks_at on leat.snapshot_chunks
    using gist (int4range(channel_id, channel_id, '[]'), int8range(since, until), int8range(first_id, last_id, '[]'));

-- A message as leat_core.replay returns it. The fields have the meaning of the arrays of leat.snapshot_chunks.
create type leat.snapshot_message as (
    id         bigint,
    origin     bigint,
    copied     bigint,
    changed    bigint,
    delivered  bigint,
    recovered  bigint,
    due_at     timestamptz,
    channel_id integer,
    attempts   integer,
    state      smallint, -- null: it has left its queue
    priority   smallint,
    chunk      tid,      -- where the snapshot has it, and until when; null: it came later
    until      bigint
);
