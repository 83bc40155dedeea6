-- +goose Up

alter table leat.access add column had_users boolean not null default false;
comment on column leat.access.had_users is 'true from the first user on: requests then need credentials, even if leat.users is empty';
comment on table leat.users is 'read model: Users of the broker. Until the first one is created, a broker on loopback lets every local program do everything.';

-- Users that were deleted by hand have left their secrets.
update leat.access
set had_users = exists (select from leat.users) or exists (select from leat.passwords) or exists (select from leat.token_secrets);

alter table leat.users
    drop constraint users_role_check,
    add constraint users_role_check check (role in ('admin', 'operator', 'auditor', 'monitor', 'application'));
