-- Returns the channel start and all channels downstream of it, nearest first, or with backward those upstream of it.
-- Disabled links count too. hops is the number of links traversed, and path lists the channel names along the way.
create function leat_core.walk_links(start integer, backward boolean default false)
returns table (channel_id integer, hops integer, path text)
language plpgsql stable set search_path = '' set enable_hashjoin = off set enable_mergejoin = off
set enable_seqscan = off set plan_cache_mode = force_generic_plan as $$
#variable_conflict use_column
declare
    seen     integer[];
    frontier integer[] := array[start];
    paths    text[] := array(select c.name from leat.channels c where c.id = start);
    hop      integer := 0;
begin
    while frontier is not null loop
        seen := seen || frontier;
        return query select f.id, hop, f.path from unnest(frontier, paths) f (id, path);
        hop := hop + 1;
        select array_agg(s.id), array_agg(s.path)
        into frontier, paths
        from (
            select distinct on (l.id) l.id, case when backward then c.name || ' -> ' || f.path else f.path || ' -> ' || c.name end as path
            from unnest(frontier, paths) f (id, path)
            cross join lateral (
                select l.target_id as id from leat.links l where not backward and l.source_id = f.id
                union all
                select l.source_id from leat.links l where backward and l.target_id = f.id
            ) l
            join leat.channels c on c.id = l.id
            where l.id <> all (seen)
            order by l.id, path
        ) s;
    end loop;
end
$$;

-- Refuses a link from source to target if messages without an order could then reach a FIFO queue
-- or a stream. Messages lose their order in a standard queue, and when they become dead letters. If
-- source is null, the check is for a queue whose dead letters go to target. field is the field of
-- the request, for the error. A stream of AMQP clients takes messages in any order, as in RabbitMQ.
create function leat_core.check_order(source integer, target integer, field text) returns void
language plpgsql stable set search_path = '' set enable_hashjoin = off set enable_mergejoin = off
set plan_cache_mode = force_generic_plan as $$
declare
    upstream_path   text;
    downstream_path text;
begin
    select w.path into downstream_path
    from leat_core.walk_links(target) w
    join leat.channels c on c.id = w.channel_id and (c.mode = 'fifo' or c.mode = 'stream' and c.amqp is null)
    order by w.hops, w.path
    limit 1;
    if not found then
        return;
    end if;
    select u.path into upstream_path
    from (
        select 0 as hops, '(dead letters) ' as path where source is null
        union all
        select w.hops, w.path || ' -> '
        from leat_core.walk_links(source, true) w
        join leat.channels c on c.id = w.channel_id and c.mode = 'standard'
        union all
        select w.hops + 1, q.name || ' -> (dead letters) ' || w.path || ' -> '
        from leat_core.walk_links(source, true) w
        join leat.channels q on q.dead_letter_to = w.channel_id and q.deleted_at is null
    ) u
    order by u.hops, u.path
    limit 1;
    if found then
        raise exception 'A FIFO queue or a stream would get messages that have no order: %', upstream_path || downstream_path
            using errcode = 'LE023', column = field;
    end if;
end
$$;

-- Declares a link. Two links are the same if their channels, match, pattern, headers and
-- header_mode are equal. If the link exists, this function changes nothing, and created is false.
-- In that case, a given rewrite_key or enabled that differs from the link's is a conflict.
--
-- match: null is the match that the type of an exchange fixes. For queues and streams it is
--   headers with headers, topic with a pattern, and otherwise all, as for a point.
-- headers: pairs that the message must have: all of them, or any one if header_mode is any. The
--   value null stands for any value.
-- rewrite_key: the routing key of the copies; null keeps the key of the message.
-- source_id, target_id: preconditions; if given, the names must still belong to these channels.
create function leat_core.declare_link(source text, target text, spec leat.links, actor text, out link leat.links, out created boolean)
language plpgsql set search_path = '' set lock_timeout = '10s' set enable_seqscan = off as $$
declare
    from_         leat.channels;
    to_           leat.channels;
    required_type text;
    cycle_path    text;
    wanted        leat.links := spec;
begin
    perform leat_core.lock_topology();
    from_ := leat_core.live_channel(source, 'source');
    to_ := leat_core.live_channel(target, 'target');
    if from_.id <> spec.source_id then
        raise exception 'There is no channel %.', to_json(source) using errcode = 'LE002', column = 'source';
    elsif to_.id <> spec.target_id then
        raise exception 'There is no channel %.', to_json(target) using errcode = 'LE002', column = 'target';
    end if;
    required_type := case from_.mode when 'direct' then 'exact' when 'fanout' then 'all' when 'topic' then 'topic' when 'headers' then 'headers' end;
    if spec.match <> required_type and spec.match <> 'unmatched' then
        raise exception 'match.type must be %, because % is a % exchange', required_type, source, from_.mode
            using errcode = 'LE003', column = 'match.type';
    end if;
    wanted.source_id := from_.id;
    wanted.target_id := to_.id;
    wanted.match := coalesce(spec.match, required_type, case when spec.headers is not null then 'headers' when spec.pattern is not null then 'topic' else 'all' end);
    wanted.header_mode := coalesce(spec.header_mode, case when wanted.match = 'headers' then 'all' end);
    wanted.enabled := coalesce(spec.enabled, true);

    select l.* into link
    from leat.links l
    where l.source_id = wanted.source_id
      and l.target_id = wanted.target_id
      and l.match = wanted.match
      and coalesce(l.pattern, '') = coalesce(wanted.pattern, '')
      and md5(coalesce(l.headers, 'null')::text) = md5(coalesce(wanted.headers, 'null')::text)
      and coalesce(l.header_mode, '') = coalesce(wanted.header_mode, '');
    if found then
        created := false;
        if spec.rewrite_key is not null and link.rewrite_key is distinct from spec.rewrite_key then
            raise exception 'Link % exists with %, not rewriteKey %. Alter it, or delete it first.', link.id,
                coalesce('rewriteKey ' || to_json(link.rewrite_key), 'no rewriteKey'), to_json(spec.rewrite_key)
                using errcode = 'LE021', column = 'rewriteKey';
        elsif link.enabled <> spec.enabled then
            raise exception 'Link % exists and is %. Alter it instead.', link.id, case when link.enabled then 'enabled' else 'disabled' end
                using errcode = 'LE021', column = 'enabled';
        end if;
        return;
    end if;

    select w.path into cycle_path from leat_core.walk_links(to_.id) w where w.channel_id = from_.id;
    if found then
        raise exception 'The link would make a cycle: % -> %', source, cycle_path using errcode = 'LE022', column = 'target';
    end if;
    perform leat_core.refuse_holding_target(to_, 'target');
    perform leat_core.check_order(from_.id, to_.id, 'target');
    created := true;
    wanted.id := nextval(pg_get_serial_sequence('leat.links', 'id'));
    wanted.declared_at := clock_timestamp();
    link := leat_core.change_link('link.declared', wanted.id, to_jsonb(wanted), actor);
end
$$;

create function leat.declare_link(
    source      text,
    target      text,
    match       text default null,
    pattern     text default null,
    headers     jsonb default null,
    header_mode text default null,
    rewrite_key text default null,
    enabled     boolean default null,
    actor       text default null,
    out link    leat.links,
    out created boolean)
language sql security definer set search_path = '' as $$
    select d.link, d.created
    from leat_core.change_catalog(jsonb_build_array(jsonb_build_object('op', 'declare_link', 'source', source, 'target', target,
        'match', match, 'pattern', pattern, 'headers', headers, 'header_mode', header_mode, 'rewrite_key', rewrite_key,
        'enabled', enabled)), leat_core.sql_actor(actor)) d
$$;
comment on function leat.declare_link is 'Makes a link from an exchange or queue to another channel, or finds that it exists.';

-- Declares, alters or deletes a link, and returns it. patch has the columns that change. The event
-- contains the whole link. A link that stays as it is needs no event.
create function leat_core.change_link(kind leat.event_kind, id integer, patch jsonb, actor text) returns leat.links
language plpgsql set search_path = '' set lock_timeout = '2s' set enable_seqscan = off as $$
declare
    link  leat.links;
    fault text;
begin
    perform leat_core.lock_topology();
    select l.* into link from leat.links l where l.id = change_link.id;
    if not found and kind <> 'link.declared' then
        raise exception 'There is no link %.', coalesce(id::text, 'null') using errcode = 'LE020';
    end if;
    link := jsonb_populate_record(link, patch);
    fault := case -- the first word of the error is the name of the request field
        when link.match not in ('all', 'exact', 'topic', 'headers', 'unmatched') then 'match.type must be all, exact, topic, headers or unmatched'
        when link.pattern is null and link.match in ('exact', 'topic') then 'match.pattern is missing: match type ' || link.match || ' needs it'
        when link.pattern is not null and link.match not in ('exact', 'topic')
            and not exists (select from leat.channels c where c.id = link.source_id and link.match <> 'unmatched' and c.mode in ('fanout', 'headers') and c.amqp ? 'vhost')
            then 'match.pattern does not go with match type ' || link.match || ': it is for exact and topic'
        when octet_length(link.pattern) > 255 then 'match.pattern is longer than 255 bytes'
        when octet_length(link.rewrite_key) > 255 then 'rewriteKey is longer than 255 bytes'
        when link.headers is null and link.match = 'headers' then 'match.headers is missing: match type headers needs it'
        when link.headers is not null and link.match <> 'headers'
            then 'match.headers does not go with match type ' || link.match || ': it is for headers'
        when jsonb_typeof(link.headers) <> 'object' or leat_core.headers_too_large(link.headers)
            then 'match.headers must be an object of at most 32 KiB'
        when link.header_mode not in ('all', 'any') then 'match.mode must be all or any'
        when link.header_mode is not null and link.match <> 'headers'
            then 'match.mode does not go with match type ' || link.match || ': it is for headers'
        end;
    if fault is not null then
        raise exception '%', fault using errcode = 'LE003', column = split_part(fault, ' ', 1);
    elsif kind = 'link.altered' and exists (select from leat.links l where l.id = link.id and l = link) then
        return link;
    elsif kind = 'link.deleted' then
        -- Wait for uncommitted publishes that may have routed copies along this link. Once the link is gone,
        -- leat_core.delete_channel would no longer know to wait for them before deleting the target.
        perform leat_core.exclude_publishes(link.source_id);
    end if;
    perform leat_core.record_catalog(kind, link.source_id, actor, jsonb_strip_nulls(jsonb_build_object(
        'id', link.id, 'source_id', link.source_id, 'target_id', link.target_id,
        'source', (select c.name from leat.channels c where c.id = link.source_id),
        'target', (select c.name from leat.channels c where c.id = link.target_id),
        'match', link.match, 'pattern', link.pattern, 'header_mode', link.header_mode, 'rewrite_key', link.rewrite_key,
        'enabled', link.enabled, 'declared_at', link.declared_at))
        || case when link.headers is null then '{}' else jsonb_build_object('headers', link.headers) end); -- a null header value matches any value, so it must be kept
    return link;
end
$$;

create function leat.alter_link(id integer, patch jsonb, actor text default null) returns leat.links
language plpgsql security definer set search_path = '' as $$
begin
    if patch is null or patch - array['enabled', 'rewrite_key'] <> '{}' or jsonb_typeof(patch -> 'enabled') <> 'boolean'
        or jsonb_typeof(patch -> 'rewrite_key') not in ('string', 'null')
    then
        raise exception 'patch must be an object of enabled (a boolean) and rewrite_key (a string or null)'
            using errcode = 'LE003', column = 'patch';
    end if;
    return (
        select d.link
        from leat_core.change_catalog(jsonb_build_array(jsonb_build_object('op', 'alter_link', 'id', id, 'patch', patch)), leat_core.sql_actor(actor)) d);
end
$$;
comment on function leat.alter_link is 'Changes enabled or rewrite_key of a link. If rewrite_key is null, copies keep the key of the message.';

create function leat.delete_link(id integer, actor text default null) returns void
language sql security definer set search_path = '' as $$
    select from leat_core.change_catalog(jsonb_build_array(jsonb_build_object('op', 'delete_link', 'id', id)), leat_core.sql_actor(actor))
$$;
comment on function leat.delete_link is 'Deletes a link.';
