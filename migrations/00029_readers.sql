-- +goose Up

create sequence leat.flush_seq;
comment on sequence leat.flush_seq is 'Written only to make a commit flush the write-ahead log. Unlike a row, it takes no lock and leaves nothing to vacuum.';

alter table leat.home
    add column synchronous boolean not null default false,
    add column restored_after bigint;
comment on column leat.home.synchronous is 'commits waited for a synchronous standby at the last check';
comment on column leat.home.restored_after is 'the position of the last event that survived the last restore';

alter table leat.mirrors add column if not exists start text not null default '';
comment on column leat.mirrors.start is 'earliest or latest; empty if the declaration did not say';

create table leat.mirror_checkpoints (
    target      text primary key,
    channel_id  integer,
    declared_at timestamptz not null,
    first       bigint not null,
    epoch       bigint not null,
    next        bigint not null,
    ends        bigint[] not null,
    lost        bigint not null
);
comment on table leat.mirror_checkpoints is 'ephemeral: What each mirror target has confirmed. A row outlives its mirror, so that a later one can resume after copies that have expired.';
comment on column leat.mirror_checkpoints.declared_at is 'of the mirror that wrote the row';
comment on column leat.mirror_checkpoints.first is 'the offset or position at which mirroring to this target began';
comment on column leat.mirror_checkpoints.ends is 'the target''s last sequence (NATS), or end offset per partition (Kafka), when it had everything before next';
comment on column leat.mirror_checkpoints.lost is 'offsets or positions that retention removed before the target had them';
