-- Selects the messages of a restore: those that some message.purged events have removed from a queue, and those in message_ids. It
-- returns a row for each queue that has had this name, the oldest first, because a republish has only one source.
--
--   ids     the messages to republish, in ascending order
--   gone    how many others have left the log
--   before  how many a republish has copied into the queue before. They are among ids only with repeats
create function leat_core.plan_restore(queue text, events bigint[], message_ids bigint[], repeats boolean)
returns table (ids bigint[], gone bigint, before bigint)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
declare
    target  integer := (leat_core.live_channel(queue, kind => 'queue')).id;
    begins  bigint := coalesce((select b.first_position from leat.log_begin b), 1);
    unknown bigint;
begin
    select min(p.place) into unknown
    from unnest(events) p (place)
    where not exists (
        select from leat_core.event(p.place) e
        where e.kind = 'message.purged' and (select c.name from leat.channels c where c.id = e.channel_id) = queue);
    if unknown is not null then
        raise exception 'has %, at which the log has no purge of %', unknown, to_json(queue) using errcode = 'LE003', column = 'events';
    end if;
    return query
    with selected as materialized (
        select e.channel_id as source, m.id
        from unnest(events) p (place)
        cross join lateral leat_core.event(p.place) e
        cross join lateral (select unnest(e.message_ids) union all select generate_series(lower(r), upper(r) - 1) from unnest(e.message_ranges) r) m (id)
        union
        select 0, unnest(message_ids)
    ), copied as materialized (
        select distinct a.parent as id
        from leat_core.arrivals(target, array(
            select c.id from leat_core.republished_into(array[target], (select min(s.id) from selected s)) c order by 1)) a
        where a.parent is not null
    )
    select coalesce(array_agg(s.id order by s.id) filter (where s.id >= begins and (repeats or c.id is null)), '{}'),
        count(*) filter (where s.id < begins), count(*) filter (where s.id >= begins and c.id is not null)
    from selected s
    full join copied c on c.id = s.id -- a full join prevents a nested loop plan
    group by s.source
    having s.source is not null
    order by s.source;
end
$$;
