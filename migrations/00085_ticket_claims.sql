-- +goose Up

alter table leat.tickets add column claims text[], add column credentials_expire_at timestamptz;
comment on column leat.tickets.claims is 'the claims of the OIDC token that asked for it, as far as users had them; otherwise null';
comment on column leat.tickets.credentials_expire_at is 'when that token or the client''s certificate expires: the connection ends then';
