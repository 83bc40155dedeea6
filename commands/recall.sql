-- A recall is a republish that selects messages by their acks or by their ids, or that marks its copies with the header
-- leat-recall, so that inboxes process them again. These functions select its messages, and recall_plan.sql decides
-- which of them are left out.

-- Returns what a copy needs of the messages of a channel with the given ids, which must be ascending. It omits ids of
-- other channels, and those whose events have left the log. The result is in no order. bytes is null for a copy.
-- A null channel stands for all, and only then does failed say whether the parent was a dead letter.
create function leat_core.arrivals(channel integer, ids bigint[])
returns table (id bigint, origin bigint, key text, headers jsonb, priority smallint, "position" bigint, at timestamptz, bytes integer,
    channel_id integer, parent bigint, failed boolean)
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
        e.channel_id, (e.data ->> 'corrects')::bigint, e.data ? 'corrects'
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
    foreach search_distance in array '{64, 4096, 262144, 10000000}'::bigint[] loop
        exit when copies = '{}';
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
            e.channel_id, coalesce(i.parent::bigint, i.origin), e.failed
        from (
            select b.*, case when channel is null then (
                select c.data ->> 'cause' in ('dead_letter', 'redrive') from leat_core.event((b.data ->> 'from')::bigint) c) end as failed
            from unnest(batches) b
            offset 0
        ) e
        cross join lateral rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys'),
            jsonb_array_elements_text(e.data -> 'parents')) i (id, origin, key, parent)
        where copies[width_bucket(i.id, copies)] = i.id;
        copies := array(
            select c.id from unnest(copies) c (id)
            where search_distance < 4096 or c.id >= coalesce((select b.first_position from leat.log_begin b), 1) -- stop searching for dropped messages
            except
            select unnest(e.message_ids) from unnest(batches) e
            order by 1);
    end loop;
end
$$;

-- Returns the next messages of a recall by acks or by ids, like leat_core.republished. place is the position of the ack,
-- or else the id. A message whose own event has left the log has no origin.
create function leat_core.recalled(r leat.republishes, upto bigint, most integer, ids bigint[])
returns table (place bigint, id bigint, origin bigint, key text, headers jsonb, priority smallint, acked_by text, acked_at timestamptz, bytes integer,
    wanted boolean)
language plpgsql stable set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    regex  text := leat_core.pattern_regex(r.pattern);
    chosen bigint[];
    places bigint[];
    actors text[];
    times  timestamptz[];
begin
    if r.acked_by is null then
        chosen := array(select i.id from unnest(ids[width_bucket(greatest(r.after_id, r.next - 1), ids) + 1:]) i (id) where i.id <= upto limit most);
        places := chosen;
    else
        select array_agg(m.id), array_agg(m.position), array_agg(m.actor), array_agg(m.at) into chosen, places, actors, times
        from (
            select i.id, e.position, e.actor, e.at
            from leat.events e
            cross join lateral (select unnest(e.message_ids)) i (id)
            where e.channel_id = r.source_id and e.position between r.next and upto and e.message_ids is not null
              and e.kind = 'message.acked' and leat_core.is_actor(e.actor, r.acked_by, true)
              and (e.position > r.next or i.id > r.after_id)
              and (r.since is null or e.at >= r.since)
              and (r.until is null or e.at < r.until)
              and (r.listed is null or ids[width_bucket(i.id, ids)] = i.id)
            order by e.position, i.id
            limit most
        ) m;
    end if;
    return query
    select c.place, c.id, a.origin, a.key, a.headers, a.priority, c.actor, c.at, a.bytes,
        (regex is null or a.id is null or coalesce('.' || nullif(a.key, ''), '') ~ regex)
            and (r.acked_by is not null or a.id is null or a.position between r.from_position and r.to_position
                and (r.since is null or a.at >= r.since) and (r.until is null or a.at < r.until))
    from (select unnest(chosen), unnest(places), unnest(actors), unnest(times)) c (id, place, actor, at)
    full join leat_core.arrivals(r.source_id, array(select unnest(chosen) order by 1)) a on a.id = c.id -- a full join prevents a nested loop plan
    order by 1, 2;
end
$$;
