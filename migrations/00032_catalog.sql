-- +goose Up

alter type leat.event_kind add value if not exists 'catalog.snapshot';
alter type leat.event_kind add value if not exists 'producer.advanced';
alter type leat.event_kind add value if not exists 'relay.advanced';
alter type leat.event_kind add value if not exists 'schedule.advanced';

-- The index of rare events gets all events of the catalog. Building it reads the log once.
drop index leat.events_rare;
-- +goose StatementBegin
create or replace function leat_core.is_rare(kind leat.event_kind, data jsonb) returns boolean
language plpgsql immutable strict parallel safe as $$
begin
    return split_part(kind::text, '.', 1) in ('channel', 'circuit', 'stream', 'point', 'republish',
            'catalog', 'link', 'producer', 'schedule', 'relay', 'mirror', 'user', 'token', 'vhost', 'config')
        or (kind = 'message.routed' and data ->> 'cause' = 'republish')
        or kind = 'message.erased';
end
$$;
-- +goose StatementEnd
create index events_rare on leat.events (kind, channel_id, position)
    where data is not null and leat_core.is_rare(kind, data);

alter table leat.mirrors add column if not exists start text not null default '';

-- Secrets have no foreign keys: they outlive the rows that a rebuild restores.
create table leat.passwords (
    user_name text primary key,
    hash      text not null
);
comment on table leat.passwords is 'secret: The passwords of users.';
comment on column leat.passwords.hash is 'argon2id, in the PHC format';
insert into leat.passwords (user_name, hash) select u.name, u.password from leat.users u where u.password is not null;
alter table leat.users add column has_password boolean not null default false;
comment on column leat.users.has_password is 'as the log has it; after a restore from an archive, leat.passwords lacks the hash';
update leat.users set has_password = true where password is not null;
alter table leat.users drop column password;

create table leat.token_secrets (
    id     text primary key,
    digest bytea not null
);
comment on table leat.token_secrets is 'secret: What proves each token.';
comment on column leat.token_secrets.digest is 'SHA-256 of the secret part';
insert into leat.token_secrets (id, digest) select t.id, t.secret from leat.tokens t;
alter table leat.tokens drop column secret;

-- A rebuild inserts channels in batches, and a queue may send its dead letters to a later one.
alter table leat.channels alter constraint channels_dead_letter_to_fkey deferrable;

-- Events name their channel by id, so another name would rewrite sealed history.
-- +goose StatementBegin
create function leat_core.refuse_rename() returns trigger language plpgsql set search_path = '' as $$
begin
    raise exception 'Channel % cannot be renamed: its events refer to it.', old.name
        using errcode = 'LE010', hint = 'Declare another channel, and link or republish to it.';
end
$$;
-- +goose StatementEnd
create trigger keep_identity before update of name on leat.channels
    for each row when (new.name <> old.name and current_setting('leat.rebuilding', true) is distinct from 'on')
    execute function leat_core.refuse_rename();

-- Declarations and background work find the few channels that concern them, among any number.
create index channels_dead_letter_to on leat.channels (dead_letter_to) where dead_letter_to is not null and deleted_at is null;
create index channels_limited on leat.channels (id) where limit_messages + limit_bytes > 0 and deleted_at is null;
create index channels_paused on leat.channels (id) where paused <> '' and deleted_at is null;

-- The comment of each table begins with its class.
-- +goose StatementBegin
do $$
declare
    t record;
begin
    for t in
        select c.oid::regclass as name, k.class, coalesce(obj_description(c.oid, 'pg_class'), '') as comment
        from (values
            ('log', '{events,log_begin,home,schema_versions,sql_functions}'::text[]),
            ('read model', '{channels,links,stream_producers,schedules,relays,mirrors,users,permissions,tokens,configuration,
                queue_runs,lanes,queue_sizes,circuits,unplaced,dedup,streams,stream_heads,points,point_cursors,epochs,republishes,
                projections,channel_minutes,queue_depths,pending_messages,consumer_activity,failing_keys}'),
            ('ephemeral', '{settled,brokers,queue_uses,views_alive,checkpoints,checkpoint_runs,sessions,tickets,access}')
        ) k (class, names)
        join pg_class c on c.relnamespace = 'leat'::regnamespace and c.relname = any (k.names)
    loop
        if t.comment !~ '^(log|read model|secret|ephemeral): ' then
            execute format('comment on table %s is %L', t.name, t.class || ': ' || t.comment);
        end if;
    end loop;
end
$$;
-- +goose StatementEnd
