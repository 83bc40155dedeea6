-- Returns what a copy needs of the messages of a channel with the given ids, which must be ascending. It omits ids of
-- other channels, and those whose events have left the log. The result is in no order. bytes is null for a copy.
-- A null channel stands for all, and only then does failed say whether the parent was a dead letter. routed is the
-- position of the message.routed event that made a copy.
--
-- Below the log's begin, the search for a copy's event soon gives up, because retention may have dropped it. retained says that it
-- cannot have: the messages are in a queue, or are ancestors of such messages. farthest limits the search in any case.
create function leat_core.arrivals(channel integer, ids bigint[], retained boolean default false, farthest bigint default null)
returns table (id bigint, origin bigint, key text, headers jsonb, priority smallint, "position" bigint, at timestamptz, bytes integer,
    channel_id integer, parent bigint, failed boolean, routed bigint, due_at timestamptz, expires_at timestamptz)
language plpgsql stable rows 1000 set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    copies          bigint[]; -- ids that are not the position of an event
    batches         leat.events[];
    search_distance bigint;
    total           integer;
begin
    if ids = '{}' then -- there would be no bounds by which to prune partitions
        return;
    end if;
    return query
    select e.position, e.position, e.routing_key, null::jsonb, e.priority, e.position, e.at, octet_length(e.payload),
        e.channel_id, (e.data ->> 'corrects')::bigint, e.data ? 'corrects', null::bigint, e.due_at, e.expires_at
    from leat.events e
    where e.position = any ((select ids)::bigint[]) -- the subquery keeps the planner from estimating each id
      and (e.position between ids[1] and ids[cardinality(ids)] or e.position < 0) -- prunes partitions, as in leat_core.events_in
      and (channel is null or e.channel_id + 0 = channel) and e.kind = 'message.published';
    get diagnostics total = row_count;
    if total = cardinality(ids) then
        return;
    end if;
    copies := array(
        select unnest(ids)
        except
        select e.position from leat.events e
        where e.position = any ((select ids)::bigint[]) and (e.position between ids[1] and ids[cardinality(ids)] or e.position < 0)
        order by 1);

    -- A copy's event follows its id, nearly always closely. So search further only for the copies that are still missing.
    foreach search_distance in array '{64, 4096, 16384, 65536, 262144, 1048576, 10000000}'::bigint[] loop
        exit when copies = '{}' or search_distance > farthest;
        batches := array(
            select e
            from unnest((select range_agg(int8range(c.id, c.id + search_distance)) from unnest(copies) c (id))) r (range)
            cross join lateral (
                select e from leat.events e
                where e.origin_ids is not null and e.position > lower(r.range) and e.position <= upper(r.range)
                  and (e.position between copies[1] and copies[cardinality(copies)] + search_distance or e.position < 0)
                  and (channel is null or e.channel_id + 0 = channel)
                  and copies[width_bucket(e.message_ids[cardinality(e.message_ids)], copies)] >= e.message_ids[1]
                offset 0
            ) b (e));
        return query
        select i.id, i.origin, coalesce(e.routing_key, i.key), e.headers, e.priority, e.position, e.at, null::integer,
            e.channel_id, coalesce(i.parent::bigint, i.origin), e.failed, e.routed, e.due_at, e.expires_at
        from (
            select b.*, (b.data ->> 'from')::bigint as routed, case when channel is null then (
                select c.data ->> 'cause' in ('dead_letter', 'redrive') from leat_core.event((b.data ->> 'from')::bigint) c) end as failed
            from unnest(batches) b
            offset 0
        ) e
        cross join lateral rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys'),
            jsonb_array_elements_text(e.data -> 'parents')) i (id, origin, key, parent)
        where copies[width_bucket(i.id, copies)] = i.id;
        copies := array(
            select c.id from unnest(copies) c (id)
            where retained or search_distance < 4096 or c.id >= coalesce((select b.first_position from leat.log_begin b), 1)
            except
            select unnest(e.message_ids) from unnest(batches) e
            order by 1);
    end loop;
end
$$;
