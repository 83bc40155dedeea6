-- +goose Up

create table leat.erasure_counts (
    channel_id integer primary key,
    erasures   bigint not null
);
comment on table leat.erasure_counts is 'ephemeral: How many erasures have touched the keys of each versioned stream. A rebuild keeps the counts, because applications hold bases that contain them.';
