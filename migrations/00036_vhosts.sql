-- +goose Up

alter type leat.event_kind add value if not exists 'vhost.declared';
alter type leat.event_kind add value if not exists 'vhost.deleted';

create table leat.vhosts (
    name               text primary key,
    default_queue_type text not null,
    permissions        jsonb not null,
    policies           jsonb not null,
    revision           bigint not null
);
comment on table leat.vhosts is 'read model: AMQP virtual hosts, with their permissions by user and their policies by name.';
comment on column leat.vhosts.revision is 'position of the latest vhost.declared event';

-- Bindings of a fanout exchange differ by their keys, although routing ignores them.
alter table leat.links
    drop constraint links_check,
    add constraint links_check check (match = 'all' or (match in ('exact', 'topic')) = (pattern is not null));
