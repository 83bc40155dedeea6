-- Commands that change AMQP virtual hosts. The caller alters the channels that a changed policy affects, in the same
-- transaction.

create function leat_core.declare_vhost(vhost leat.vhosts, actor text) returns void
language sql set search_path = '' as $$
    select leat_core.find_user(u.name) from jsonb_object_keys(vhost.permissions) u (name);
    select leat_core.record_catalog('vhost.declared', null, actor, jsonb_build_object('vhost', vhost.name,
        'default_queue_type', vhost.default_queue_type, 'permissions', vhost.permissions, 'policies', vhost.policies)
        || jsonb_strip_nulls(jsonb_build_object('expectations', vhost.expectations)));
$$;

-- Removes the permissions of a user, so that a later user of this name does not inherit them.
create function leat_core.leave_vhosts(user_name text, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    vhost leat.vhosts;
begin
    for vhost in select * from leat.vhosts v where v.permissions ? user_name order by v.name loop
        vhost.permissions := vhost.permissions - user_name;
        perform leat_core.declare_vhost(vhost, actor);
    end loop;
end
$$;

-- Fails if a declaration was translated with outdated policies. An undeclared virtual host has revision 0.
create function leat_core.require_vhost(vhost text, expected bigint) returns void
language plpgsql set search_path = '' as $$
begin
    perform leat_core.lock_topology();
    if expected <> coalesce((select v.revision from leat.vhosts v where v.name = vhost), 0) then
        raise exception 'Virtual host % has changed.', to_json(vhost) using errcode = 'serialization_failure';
    end if;
end
$$;

-- Merges AMQP attributes into a channel's, and connects it to its new dead-letter or alternate exchange.
create function leat_core.alter_amqp(name text, attributes jsonb, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    channel leat.channels;
begin
    perform leat_core.lock_topology();
    channel := leat_core.hold_channel(name, '{}', false, actor);
    if channel.amqp ->> 'vhost' <> attributes ->> 'vhost' then
        raise exception 'Channel % belongs to virtual host %.', name, channel.amqp -> 'vhost' using errcode = 'LE004', column = 'amqp.vhost';
    end if;
    perform leat_core.change_link('link.deleted', l.id, '{}', actor)
    from leat.links l
    join leat.channels t on t.id = l.target_id
    where l.source_id = channel.id and l.match = 'unmatched'
      and t.name = channel.amqp ->> 'fallback' and t.name is distinct from attributes ->> 'fallback';
    if channel.amqp is null then
        perform leat_core.outdate_header_routes(channel.id);
    end if;
    channel.amqp := (coalesce(channel.amqp, '{}') - 'fallback' - 'policyArguments') || attributes;
    perform leat_core.record_catalog('channel.altered', channel.id, actor, leat_core.channel_data(channel));
    perform leat_core.connect_fallbacks(channel, actor);
end
$$;

-- AMQP clients may name a dead-letter or alternate exchange (a fallback) that does not exist yet. This function
-- connects a new channel to its own fallback, and to the channels that named it as theirs. It runs within the
-- declaration, under the topology lock, so no message is routed while both channels exist but are not yet connected.
create function leat_core.connect_fallbacks(channel leat.channels, actor text) returns void
language plpgsql as $$ -- inherits the planner settings and search path of its caller
declare
    pair record;
begin
    for pair in
        select channel.name as source, channel.kind, c.name as target
        from leat.channels c
        where c.name = channel.amqp ->> 'fallback' and c.deleted_at is null and channel.dead_letter_to is null
          and (c.amqp ->> 'vhost' <> channel.amqp ->> 'vhost') is not true
        union
        select c.name, c.kind, channel.name
        from leat.channels c
        where c.amqp ->> 'fallback' = channel.name and c.deleted_at is null and c.dead_letter_to is null
          and (c.amqp ->> 'vhost' <> channel.amqp ->> 'vhost') is not true
    loop
        if pair.kind = 'exchange' then
            perform leat_core.declare_link(pair.source, pair.target, jsonb_populate_record(null::leat.links, '{"match": "unmatched"}'), actor);
        else
            perform leat_core.alter_channel(pair.source, jsonb_build_object('dead_letter_to', pair.target), actor);
        end if;
    end loop;
end
$$;

-- Reports whether a virtual host is /, is declared, or has a queue or an exchange. The last test reads the names of the live
-- channels, so it comes only if the others fail.
create function leat_core.vhost_exists(vhost text) returns boolean
language sql stable set search_path = '' set enable_seqscan = off as $$
    select vhost = '/'
        or exists (select from leat.vhosts v where v.name = vhost)
        or exists (
            select from leat.channels c
            where c.deleted_at is null and starts_with(c.name, vhost || '.') and coalesce(c.amqp ->> 'vhost', vhost) = vhost)
$$;
