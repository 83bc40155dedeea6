-- +goose Up

alter table leat.points add single_active boolean not null default false;
comment on column leat.points.single_active is 'the readers form a group even if there is one partition, so further ones wait instead of taking over';
