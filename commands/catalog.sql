-- Applies a list of catalog changes in the caller's transaction, and returns a row for each. A change is an object with
-- "op" and the arguments of the function that handles it. These functions validate, lock and call
-- leat_core.record_catalog; none writes to the catalog directly.
create function leat_core.change_catalog(changes jsonb, actor text) returns table (
    created    boolean,
    messages   bigint,      -- messages deleted with a channel, or dropped by its new policy
    warning    text,        -- what a new policy leaves undone, or ''
    "position" bigint,      -- position of the config.applied event
    created_at timestamptz, -- set for a user or token
    expires_at timestamptz, -- set for a token
    channel    leat.channels,
    link       leat.links
)
language plpgsql set search_path = '' set lock_timeout = '10s' as $$
declare
    ops    text[] := array(select x ->> 'op' from jsonb_array_elements(changes) x);
    access constant text[] := '{create_user,alter_user,delete_user,revoke_token,create_token}';
    c      jsonb;
    name   text;
    patch  jsonb;
    result record;
begin
    -- Calls with several changes are serialized, so they cannot deadlock on their other locks.
    if cardinality(ops) > 1 and not ops <@ access then
        perform leat_core.lock_topology();
    end if;
    -- Serialize access control changes with a row lock, so that each one sees which administrators remain.
    if ops && (access || '{declare_vhost,delete_vhost}'::text[]) then
        update leat.access set version = gen_random_uuid();
    end if;
    for c in select jsonb_array_elements(changes) loop
        name := c ->> 'name';
        created := false;
        messages := 0;
        warning := '';
        case c ->> 'op'
        when 'declare_channel' then
            result := leat_core.declare_channel(name, c ->> 'kind', c ->> 'mode', (c -> 'policy') || (c -> 'client'), actor);
            channel := result.channel;
            created := result.created;
        when 'alter_channel' then
            patch := (c -> 'policy') || coalesce(c -> 'amqp', '{}');
            messages := leat_core.dropped_by(leat_core.live_channel(name), patch);
            channel := leat_core.alter_channel(name, patch, actor, c -> 'if');
            if patch @> '{"circuit": false}' and exists (select from leat.views_alive) then
                warning := leat_core.open_circuits_warning(channel.id);
            end if;
        when 'delete_channel' then messages := leat_core.delete_channel(name, (c ->> 'force')::boolean, actor, c -> 'if');
        when 'declare_link' then
            result := leat_core.declare_link(c ->> 'source', c ->> 'target', jsonb_populate_record(null::leat.links, c), actor);
            link := result.link;
            created := result.created;
        when 'alter_link' then link := leat_core.change_link('link.altered', (c ->> 'id')::integer, c -> 'patch', actor);
        when 'delete_link' then link := leat_core.change_link('link.deleted', (c ->> 'id')::integer, '{}', actor);
        when 'declare_schedule' then created := leat_core.declare_schedule(c, actor);
        when 'pause_schedule' then perform leat_core.pause_schedule(name, c ->> 'paused', (c ->> 'next_at')::timestamptz, actor);
        when 'delete_schedule' then perform leat_core.delete_schedule(name, actor);
        when 'declare_relay' then
            created := leat_core.declare_relay(name, c ->> 'schema', c ->> 'table', c ->> 'channel', c ->> 'key', (c ->> 'remove')::boolean,
                (c ->> 'every')::interval, (c ->> 'latest')::boolean, actor, (c ->> 'acked')::boolean);
        when 'skip_relay' then perform leat_core.skip_relay(name, (c ->> 'offset')::bigint, actor);
        when 'delete_relay' then perform leat_core.delete_relay(name, actor);
        when 'declare_mirror' then created := leat_core.declare_mirror(name, c ->> 'stream', c ->> 'target', c ->> 'from', actor);
        when 'skip_mirror' then perform leat_core.skip_mirror(name, (c ->> 'offset')::bigint, actor);
        when 'delete_mirror' then perform leat_core.delete_mirror(name, actor);
        when 'create_user' then created_at := leat_core.create_user(name, c, actor);
        when 'alter_user' then perform leat_core.alter_user(name, c, actor);
        when 'delete_user' then perform leat_core.delete_user(name, actor);
        when 'create_token' then
            select t.created_at, t.expires_at into created_at, expires_at
            from leat_core.create_token(name, c ->> 'user', decode(c ->> 'digest', 'base64'), c ->> 'label', (c ->> 'ttl')::interval, actor) t;
        when 'revoke_token' then perform leat_core.revoke_token(name, actor);
        when 'declare_vhost' then perform leat_core.declare_vhost(jsonb_populate_record(null::leat.vhosts, c), actor);
        when 'require_vhost' then perform leat_core.require_vhost(name, (c ->> 'revision')::bigint);
        when 'delete_vhost' then perform leat_core.record_catalog('vhost.deleted', null, actor, jsonb_build_object('vhost', name));
        when 'alter_amqp' then perform leat_core.alter_amqp(name, c -> 'amqp', actor);
        when 'note_configuration' then
            perform leat_core.lock_topology();
            "position" := leat_core.record_catalog('config.applied', null, actor, leat_core.without_recreated_points(c -> 'data'));
        end case;
        if created and c @> '{"must_exist": true}' then
            raise exception 'What was to be declared again does not exist.' using errcode = 'LE002';
        end if;
        return next;
    end loop;
    if ops && array_remove(access, 'create_token') then
        perform leat_core.require_admin();
    end if;
end
$$;

create function leat_core.lock_topology() returns void
language plpgsql as $$ -- inherits the planner settings and search path of its caller
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('topology'), 1);
    -- A transaction whose snapshot predates the last topology change could miss a link cycle or a deleted channel. This
    -- upsert gives it a serialization failure.
    insert into leat.topology_writer as w (transaction) values (pg_current_xact_id())
    on conflict (singleton) do update set transaction = excluded.transaction where w.transaction <> excluded.transaction;
end
$$;

-- Returns the name of a channel, for the results of leat_core.change_catalog. Being volatile, it also
-- sees channels that were declared after the calling statement began.
create function leat_core.current_name(channel integer) returns text
language plpgsql volatile strict set search_path = '' set enable_seqscan = off as $$
begin
    return (select c.name from leat.channels c where c.id = channel);
end
$$;
