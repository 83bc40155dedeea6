-- +goose Up

alter type leat.event_kind add value 'stream.indexed';
alter table leat.channels add versioned boolean not null default false;

-- Of each message of a versioned stream; of a version conflict: the current version of the key in notes.
alter type leat.written add attribute versions bigint[];

create table leat.stream_keys (
    version       bigint not null,
    stream_offset bigint,
    message_id    bigint,
    origin_id     bigint,
    copied        bigint,
    channel_id    integer not null,
    routing_key   text collate "C" not null,
    primary key (channel_id, routing_key, version)
);
create index stream_keys_offsets on leat.stream_keys (channel_id, stream_offset) where stream_offset is not null;
comment on table leat.stream_keys is 'read model: the messages of versioned streams by routing key. A key is at the highest version of its rows.';
comment on column leat.stream_keys.stream_offset is 'null: a tombstone, which keeps the version of the last message that retention has removed';
comment on column leat.stream_keys.origin_id is 'null: the message is no copy';
comment on column leat.stream_keys.copied is 'of a copy: the position of its message.copied event';

alter table leat.points add failures jsonb not null default '{}';
comment on column leat.points.failures is 'the failure policy (maxAttempts, parkIn), and the failed attempts at a message (offset, generation, attempts)';
