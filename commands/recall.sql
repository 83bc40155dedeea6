-- A recall is a republish that selects messages by their acks or by their ids, or that marks its copies with the header
-- leat-recall, so that inboxes process them again. These functions select its messages, and recall_plan.sql decides
-- which of them are left out.

-- Returns the next messages of a recall by acks or by ids, like leat_core.republished. place is the position of the ack,
-- or else the id. A message whose own event has left the log has no origin.
create function leat_core.recalled(r leat.republishes, upto bigint, most integer, ids bigint[])
returns table (place bigint, id bigint, origin bigint, key text, headers jsonb, priority smallint, acked_by text, acked_at timestamptz, bytes integer,
    due_at timestamptz, expires_at timestamptz, wanted boolean)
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
    select c.place, c.id, a.origin, a.key, a.headers, a.priority, c.actor, c.at, a.bytes, a.due_at, a.expires_at,
        (regex is null or a.id is null or coalesce('.' || nullif(a.key, ''), '') ~ regex)
            and (r.acked_by is not null or a.id is null or a.position between r.from_position and r.to_position
                and (r.since is null or a.at >= r.since) and (r.until is null or a.at < r.until))
    from (select unnest(chosen), unnest(places), unnest(actors), unnest(times)) c (id, place, actor, at)
    full join leat_core.arrivals(r.source_id, array(select unnest(chosen) order by 1)) a on a.id = c.id -- a full join prevents a nested loop plan
    order by 1, 2;
end
$$;
