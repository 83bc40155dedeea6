-- +goose Up

alter table leat.point_cursors add column first_lease bigint, add column last_member text;

comment on column leat.point_cursors.first_lease is 'the earliest lease that may still commit, because no other member has had the partition since; null: only the current one';
comment on column leat.point_cursors.last_member is 'the member that has last released the partition';
