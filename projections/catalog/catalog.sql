-- The projection of the catalog. leat_core.catalog_effects defines what each event does to the
-- tables. leat_core.record_catalog applies these effects as it appends an event, and
-- leat_core.fold_catalog computes their result from the log.

-- Returns the values of the columns of leat.schedules that the events and snapshots of earlier releases lack.
create function leat_core.schedule_defaults() returns jsonb
language sql immutable as $$
    select '{"overlap": "allow", "paused": "", "regular_message_id": null, "skipped_since": null}'::jsonb
$$;

-- Lists the catalog's tables, each after the tables that it references.
--   columns  the non-key columns that events determine; the rest are worker status or derived
--   ends     the columns by which events remove rows
--   kinds    the event kinds that affect the table; the first one creates rows
-- kinds: catalog
create function leat_core.catalog_tables() returns table (name text, keys text[], columns text[], ends text[], kinds text[])
language sql immutable as $$
    values
        ('channels', '{id}'::text[],
            '{name,kind,mode,declared_at,epoch}'::text[] || array(select jsonb_object_keys(leat_core.channel_defaults())),
            '{}'::text[], '{channel.declared,channel.altered,channel.deleted}'::text[]),
        ('links', '{id}', '{source_id,target_id,match,pattern,headers,header_mode,rewrite_key,enabled,declared_at}',
            '{id,source_id,target_id}', '{link.declared,link.altered,link.deleted,channel.deleted}'),
        ('stream_producers', '{channel_id,producer}', '{epoch,seq}',
            '{channel_id}', '{producer.advanced,channel.deleted}'),
        ('schedules', '{name}', '{channel_id,cron,zone,routing_key,payload,content_type,headers,priority,ttl,actor,declared_at,next_at,due_at,message_id,previous_message_id}'::text[]
                || array(select jsonb_object_keys(leat_core.schedule_defaults())),
            '{name,channel_id}', '{schedule.declared,schedule.advanced,schedule.deleted,channel.deleted}'),
        ('relays', '{name}', '{source,channel_id,key,remove,every,declared_at,parts,max_offset,cluster,relation,node,moved,moved_at,restored_at}',
            '{name}', '{relay.declared,relay.advanced,relay.deleted}'),
        ('mirrors', '{name}', '{channel_id,target,start,next,declared_at}',
            '{name,channel_id}', '{mirror.declared,mirror.skipped,mirror.deleted,channel.deleted}'),
        ('users', '{name}', '{role,claims,disabled,has_password,created_at}',
            '{name}', '{user.created,user.altered,user.deleted}'),
        ('permissions', '{user_name,channels}', '{rights}',
            '{user_name}', '{user.created,user.altered,user.deleted}'),
        ('tokens', '{id}', '{user_name,label,created_at,expires_at,revoked_at}',
            '{user_name}', '{token.created,token.revoked,user.created,user.deleted}'),
        ('vhosts', '{name}', '{default_queue_type,permissions,policies,expectations,revision}',
            '{name}', '{vhost.declared,vhost.deleted}'),
        ('configuration', '{singleton}', '{position,applied_at,actor,data}',
            '{}', '{config.applied}')
$$;

-- Returns the effects of an event on the catalog. state has values by column; other keys are ignored.
--   put     makes or replaces a row
--   patch   changes some columns of a row, if it exists
--   remove  deletes the rows that have this value; it comes before the event's other effects
-- Payloads without a version lack some keys, which get defaults here. The function has no settings,
-- so that the planner inlines it and drops the branches of other tables.
create function leat_core.catalog_effects(kind leat.event_kind, "position" bigint, at timestamptz, channel integer, actor text, data jsonb)
returns table (subject text, effect text, state jsonb)
language sql stable as $$
    select 'channels', 'put', leat_core.channel_defaults() || data || jsonb_build_object('id', channel, 'epoch', "position")
    where kind = 'channel.declared'
    union all
    select 'channels', 'patch', data || jsonb_build_object('id', channel)
    where kind = 'channel.altered'
    union all
    select 'channels', 'patch', jsonb_build_object('id', channel, 'deleted_at', at)
    where kind = 'channel.deleted'
    union all
    select 'links', 'put', '{"pattern": null, "headers": null, "header_mode": null, "rewrite_key": null}' || data
    where kind in ('link.declared', 'link.altered')
    union all
    select 'stream_producers', 'put', data || jsonb_build_object('channel_id', channel)
    where kind = 'producer.advanced'
    union all
    select 'schedules', 'put', leat_core.schedule_defaults() || data || jsonb_build_object('name', data -> 'schedule', 'channel_id', channel,
        'declared_at', coalesce(data -> 'declared_at', to_jsonb(at)),
        'previous_message_id', data -> 'previous_message_id', -- null for the events of earlier releases, which lack it
        'payload', '\x' || encode(decode(data ->> 'payload', 'base64'), 'hex'))
    where kind = 'schedule.declared' and data ? 'version' -- skip events in the old format, which lack the message to publish
    union all
    select 'schedules', 'patch', data || jsonb_build_object('name', data -> 'schedule')
    where kind = 'schedule.advanced'
    union all
    select 'relays', 'put', '{
            "parts": [{"after_transaction": "0", "after_offset": 0, "low": 1, "high": 9223372036854775807}],
            "max_offset": 0, "cluster": 0, "relation": 0, "node": 0, "moved": 0, "moved_at": null, "restored_at": null
        }' || data || jsonb_build_object('name', data -> 'relay', 'channel_id', channel, 'declared_at', at,
            'source', data -> 'table', 'remove', data -> 'delete', 'every', (data ->> 'everyMicros')::bigint * interval '1 microsecond')
    where kind = 'relay.declared'
    union all
    select 'relays', 'patch', data || jsonb_build_object('name', data -> 'relay')
    where kind = 'relay.advanced'
    union all
    select 'mirrors', 'put', data || jsonb_build_object('name', data -> 'mirror', 'channel_id', channel, 'declared_at', at,
        'start', coalesce(data ->> 'from', ''))
    where kind = 'mirror.declared'
    union all
    select 'mirrors', 'patch', jsonb_build_object('name', data -> 'mirror', 'next', (data ->> 'offset')::bigint + 1)
    where kind = 'mirror.skipped'
    union all
    select 'users', 'put', data || jsonb_build_object('name', data -> 'user', 'has_password', data -> 'password', 'created_at', at)
    where kind = 'user.created'
    union all
    select 'users', 'patch', data || jsonb_build_object('name', data -> 'user', 'has_password', data -> 'password')
    where kind = 'user.altered'
    union all
    select 'permissions', 'put', p.value || jsonb_build_object('user_name', data -> 'user')
    from jsonb_array_elements(data -> 'permissions') p
    where kind in ('user.created', 'user.altered')
    union all
    select 'tokens', 'put', jsonb_build_object('id', data -> 'token', 'user_name', data -> 'user', 'label', data -> 'label',
        'created_at', at, 'expires_at', data -> 'expires_at', 'revoked_at', null)
    where kind = 'token.created'
    union all
    select 'tokens', 'patch', jsonb_build_object('id', data -> 'token', 'revoked_at', at)
    where kind = 'token.revoked'
    union all
    select 'vhosts', 'put', '{"expectations": null}' || data || jsonb_build_object('name', data -> 'vhost', 'revision', "position")
    where kind = 'vhost.declared'
    union all
    select 'configuration', 'put', jsonb_build_object('singleton', true, 'position', "position", 'applied_at', at, 'actor', actor,
        'data', data - 'version')
    where kind = 'config.applied'
    union all
    select r.subject, 'remove', jsonb_build_object(r.by, case when r.key is null then to_jsonb(channel) else data -> r.key end)
    from (values
        ('channel.deleted'::leat.event_kind, 'links', 'source_id', null),
        ('channel.deleted', 'links', 'target_id', null),
        ('channel.deleted', 'stream_producers', 'channel_id', null),
        ('channel.deleted', 'schedules', 'channel_id', null),
        ('channel.deleted', 'mirrors', 'channel_id', null),
        ('link.deleted', 'links', 'id', 'id'),
        ('schedule.deleted', 'schedules', 'name', 'schedule'),
        ('relay.deleted', 'relays', 'name', 'relay'),
        ('mirror.deleted', 'mirrors', 'name', 'mirror'),
        ('vhost.deleted', 'vhosts', 'name', 'vhost'),
        ('user.created', 'permissions', 'user_name', 'user'),
        ('user.created', 'tokens', 'user_name', 'user'),
        ('user.altered', 'permissions', 'user_name', 'user'),
        ('user.deleted', 'permissions', 'user_name', 'user'),
        ('user.deleted', 'tokens', 'user_name', 'user'),
        ('user.deleted', 'users', 'name', 'user')
    ) r (event, subject, by, key)
    where r.event = kind
$$;

-- Returns column names as a list for a statement, each with the prefix.
create function leat_core.column_list(prefix text, columns text[]) returns text
language sql stable as $$
    select prefix || '"' || array_to_string(columns, '", ' || prefix || '"') || '"'
$$;

-- Upserts (put) or updates (patch) rows of the catalog table named by subject, matching them by their key columns. The
-- dynamic SQL is safe: identifiers come only from leat_core.catalog_tables, and values are passed as parameters.
create function leat_core.write_catalog(subject text, effect text, states jsonb[]) returns void
language plpgsql set search_path = '' set enable_seqscan = off set enable_hashjoin = off set enable_mergejoin = off as $$
declare
    t              record;
    source         text;
    join_condition text;
    written        bigint := 0;
begin
    select * into strict t from leat_core.catalog_tables() c where c.name = subject;
    if effect = 'patch' and cardinality(states) = 1 then
        t.columns := array(select c from unnest(t.columns) c where states[1] ? c);
    end if;
    source := format('unnest($1) s (state), jsonb_populate_record(null::leat.%I, s.state) r', t.name);
    join_condition := format('(%s) = (%s)', leat_core.column_list('t.', t.keys), leat_core.column_list('r.', t.keys));
    if effect = 'remove' then
        execute format('delete from leat.%I t using %s where %s', t.name, source, join_condition) using states;
        return;
    elsif effect = 'put' then
        execute format('insert into leat.%I (%s) select %s from %s on conflict (%s) do nothing', t.name,
            leat_core.column_list('', t.keys || t.columns), leat_core.column_list('r.', t.keys || t.columns), source,
            leat_core.column_list('', t.keys)) using states;
        get diagnostics written = row_count;
    end if;
    if written < cardinality(states) then
        execute format('update leat.%I t set (%s) = (select %s from jsonb_populate_record(t, s.state) n) from %s where %s', t.name,
            leat_core.column_list('', t.columns), leat_core.column_list('n.', t.columns), source, join_condition) using states;
    end if;
end
$$;

-- Deletes the rows of a catalog table (subject) that match the column and value in state. It avoids dynamic SQL so that
-- the plans are cached, because each temporary queue runs five of these statements.
create function leat_core.remove_catalog(subject text, state jsonb) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    key_column text := jsonb_object_keys(state);
    value      text := state ->> key_column;
begin
    case subject || '.' || key_column
    when 'links.id' then delete from leat.links where id = value::integer;
    when 'links.source_id' then delete from leat.links where source_id = value::integer;
    when 'links.target_id' then delete from leat.links where target_id = value::integer;
    when 'stream_producers.channel_id' then delete from leat.stream_producers where channel_id = value::integer;
    when 'schedules.channel_id' then delete from leat.schedules where channel_id = value::integer;
    when 'mirrors.channel_id' then delete from leat.mirrors where channel_id = value::integer;
    when 'permissions.user_name' then delete from leat.permissions where user_name = value;
    when 'tokens.user_name' then delete from leat.tokens where user_name = value;
    else perform leat_core.write_catalog(subject, 'remove', array[state]);
    end case;
end
$$;

-- Derives leat.channels.linked from the links.
create function leat_core.mark_linked(channel integer) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    update leat.channels c
    set linked = not c.linked
    where c.id = channel and c.linked <> exists (select from leat.links l where l.source_id = channel and l.enabled);
end
$$;

-- Appends a catalog event, projects it, and returns its position. The caller holds a lock on what
-- the event changes, so the events of one object are in commit order.
create function leat_core.record_catalog(kind leat.event_kind, channel integer, actor text, data jsonb) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off set plan_cache_mode = force_generic_plan as $$
declare
    appended bigint := leat_core.append(kind, channel, actor, null, data || '{"version": 1}');
    event    leat.events;
    change   record;
begin
    select e.* into strict event from leat_core.event(appended) e;
    -- Removals come first, from the referencing tables up. Then each row is written after the rows that it references.
    for change in
        select x.*
        from leat_core.catalog_effects(kind, appended, event.at, channel, event.actor, event.data) x
        order by array_position(array(select t.name from leat_core.catalog_tables() t), x.subject) * case x.effect when 'remove' then -1 else 1 end
    loop
        if change.effect = 'remove' then
            perform leat_core.remove_catalog(change.subject, change.state);
        else
            perform leat_core.write_catalog(change.subject, change.effect, array[change.state]);
        end if;
    end loop;

    if kind = 'channel.declared' and data ->> 'kind' = 'stream' then
        insert into leat.streams (channel_id) values (channel);
        insert into leat.stream_heads (channel_id, next_offset, bytes) values (channel, 0, 0);
    elsif kind = 'channel.deleted' then
        delete from leat.points p where p.channel_id = channel;
        perform leat_core.drop_channel_state(channel);
    elsif kind in ('link.declared', 'link.altered', 'link.deleted') then
        perform leat_core.mark_linked(channel);
    end if;
    return appended;
end
$$;
