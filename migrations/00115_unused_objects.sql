-- +goose Up

-- Nothing reads the column plain. It stays, because dropping it would fail if a view of the application has
-- "select * from leat.channels".
drop trigger set_plain on leat.channels;
alter table leat.channels alter plain drop not null;
comment on column leat.channels.plain is 'unused';

drop view leat.dropped_state, leat.payload_sizes;
