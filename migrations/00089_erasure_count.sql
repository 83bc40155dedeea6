-- +goose Up

create table leat.erasure_count (
    singleton boolean primary key default true check (singleton),
    erasures  bigint not null
);
comment on table leat.erasure_count is 'ephemeral: A counter that every erasure raises; empty before the first. A rebuild keeps it, because applications hold bases that contain it.';
