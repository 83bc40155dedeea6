-- +goose Up

alter table leat.permissions
    drop constraint permissions_rights_check,
    add constraint permissions_rights_check check (rights <@ array['configure', 'publish', 'consume', 'recover', 'read', 'cancel']);
