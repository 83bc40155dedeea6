-- A handler can get the same message again under another id: as a copy that a return, a republish or a replication point's parking
-- has made. A lasting dedup id has to hold for those too. So its scope tells messages apart exactly as an inbox does
-- (api/internal/apptx/doc.go). These helpers of leat_core.write_messages inherit its search path and planner settings.

-- Returns the scopes of the causes in the header leat-foreign-causes, which a publisher can set to any value.
create function leat_core.foreign_scopes(header text) returns text[]
language plpgsql immutable as $$
begin
    return array(
        select distinct split_part(header, '@', 2) || ':' || c.id
        from string_to_table(split_part(header, '@', 1), ',') c (id)
        where header ~ '^[0-9]{1,19}(,[0-9]{1,19})*@[0-9a-f]{16}$'
        order by 1
        limit 100);
end
$$;

-- Returns an object with the scope of each of these ids that belongs to a copy in the log.
create function leat_core.scopes_of_copies(ids bigint[], out scopes jsonb)
language plpgsql as $$
declare
    distant bigint[]; -- the ids that no event of an active partition follows closely
begin
    select jsonb_object_agg(c.id, leat_core.scope_of_copy(e.origin_ids[array_position(e.message_ids, c.id)], e.channel_id, e.headers))
            filter (where e.channel_id is not null),
        array_agg(c.id order by c.id) filter (where e.channel_id is null)
    into scopes, distant
    from unnest(ids) c (id)
    left join lateral (
        select b.*
        from (
            select a.channel_id, a.message_ids, a.origin_ids, a.headers from leat_core.active_events() a
            where a.origin_ids is not null and a.position > c.id
            order by a.position
            limit 64
        ) b
        where c.id = any (b.message_ids)
        limit 1
    ) e on true;
    if distant is not null then
        select coalesce(scopes, '{}') || coalesce(jsonb_object_agg(a.id, leat_core.scope_of_copy(a.origin, a.channel_id, a.headers)), '{}') into scopes
        from leat_core.arrivals(null, distant, retained => true, farthest => 262144) a -- a cause may have left the log
        where a.id <> a.origin;
    end if;
end
$$;

-- Returns the scope of a copy in a channel. headers are those that the copy has beyond its origin's. A parked copy counts as the
-- message in its stream.
create function leat_core.scope_of_copy(origin bigint, channel integer, headers jsonb) returns text
language plpgsql stable as $$
declare
    here    text;
    is_home boolean; -- the origin was published to this queue, where all its copies are one message
    home    text;
    parked  text := headers #>> '{leat-parked,stream}';
    failure text[];
begin
    select c.name, h.id = c.id and c.kind = 'queue', h.name into here, is_home, home
    from leat.channels c
    left join leat.channels h on h.id = (select e.channel_id from leat_core.event(origin) e limit 1)
    where c.id = channel;
    if headers ? 'leat-deaths' and is_home is not true then
        failure := leat_core.deaths_before(headers -> 'leat-deaths', here);
    end if;
    if parked <> here and is_home is not true then
        if failure is null then
            here := parked;
        else
            failure := failure || concat_ws(' ', 'parked', headers #>> '{leat-parked,point}', parked);
        end if;
    end if;
    return concat(origin, case when failure is not null or here is distinct from home then '@' || here end,
        '/' || left(encode(sha256(convert_to(array_to_string(failure, E'\n'), 'UTF8')), 'hex'), 16), '#' || (headers ->> 'leat-recall'));
end
$$;

-- Describes the deaths that have brought a message to a channel for the first time, or returns null if there are none. The result
-- stays the same when the message dies there and comes back. A delay queue that has brought it may also be in that loop, so
-- its later rounds do not count.
create function leat_core.deaths_before(deaths jsonb, channel text) returns text[]
language plpgsql stable as $$
begin
    return (
        select array_agg(l.line order by l.line)
        from (
            select x.*, min(x.at) filter (where x.queue = channel) over () as first_here, max(x.n) filter (where x.queue = channel) over () as last_here
            from rows from (jsonb_to_recordset(deaths) as (queue text collate "C", reason text collate "C", at text collate "C", count bigint))
                with ordinality x (queue, reason, at, count, n)
        ) d
        cross join lateral concat_ws(' ', d.at, case when d.n < d.last_here and d.reason = 'expired' then 1 else d.count end, d.reason, d.queue) l (line)
        where d.first_here is null or d.at < d.first_here);
end
$$;
