-- +goose Up

alter table leat.republishes
    add column skip_recalled boolean,
    add column gone_until timestamptz,
    add column waiting bigint,
    add column superseded bigint,
    add column recalled bigint;
comment on column leat.republishes.skip_recalled is 'true: messages that were recalled before are left out; otherwise null';
comment on column leat.republishes.gone_until is 'the log lacks a part of the range before this time; null: it has all of it';
comment on column leat.republishes.waiting is 'messages that a recall left out because they wait in the target; null: none';
comment on column leat.republishes.superseded is 'messages that a recall left out because it also selects a later run of them; null: none';
comment on column leat.republishes.recalled is 'other messages that were recalled before, whether copied again or not; null: none';
