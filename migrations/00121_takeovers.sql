-- +goose Up

alter table leat.home add column lost_after bigint, add column former_archives text[];
comment on column leat.home.lost_after is 'restored_after of the last restore, or of the first of several with no takeover in between';
comment on column leat.home.former_archives is 'the continuous archives that the database had at these restores';

create table leat.repeated_events (
    position bigint,
    at       timestamptz,
    primary key (position, at)
);
comment on table leat.repeated_events is 'ephemeral: The changes of access that a restore has lost, and that a takeover has repeated from an archive. The next one skips them.';
