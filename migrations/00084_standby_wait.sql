-- +goose Up

alter table leat.home add column synchronous_until timestamptz;
comment on column leat.home.synchronous_until is 'when commits last stopped waiting for a synchronous standby';

-- +goose StatementBegin
create function leat_core.note_standby_loss() returns trigger language plpgsql set search_path = '' as $$
begin
    new.synchronous_until := clock_timestamp();
    return new;
end
$$;
-- +goose StatementEnd
create trigger note_standby_loss before update on leat.home
    for each row when (old.synchronous and not new.synchronous) execute function leat_core.note_standby_loss();
