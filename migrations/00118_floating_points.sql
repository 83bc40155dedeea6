-- +goose Up

alter table leat.points add column floats_at bigint, add column began_at timestamptz;
comment on column leat.points.floats_at is 'the offset that was the earliest when the point was put there, until a reader comes; see leat_core.is_floating';
comment on column leat.points.began_at is 'when the reader of a floating point came, for which retention then waits; not rebuilt from the log';
