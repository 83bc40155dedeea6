-- +goose Up

alter table leat.schedules
    add overlap text not null default 'allow',
    add paused text not null default '',
    add regular_message_id bigint,
    add skipped_since timestamptz;
comment on column leat.schedules.overlap is 'allow, or skip: publish nothing while the last regular run is unfinished';
comment on column leat.schedules.paused is 'why the schedule is paused, or empty; next_at has no meaning during a pause';
comment on column leat.schedules.regular_message_id is 'the message of the last run that was not started by hand';
comment on column leat.schedules.skipped_since is 'when the first run was due that was skipped because of regular_message_id';
