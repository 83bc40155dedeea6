-- Erases messages: removes them from their queues, and their payloads and headers from the log. All
-- copies of a message go with their origin.
--
-- With ids, these messages are erased. Otherwise the function looks at the events after the
-- position after, up to upto, but at most at 100,000 positions. It chooses messages that were
-- published to the channels, or copied there, with that routing key and these headers. A condition
-- that is null chooses all. A channel may have been deleted.
--
--   next    everything up to here is done
--   erased  how many published messages were erased; without page, how many would be
--   purged  how many messages were removed from queues, copies included
create function leat_core.erase(
    ids      bigint[],
    channel  text,
    key      text,
    headers  jsonb,
    after    bigint,
    upto     bigint,
    page     integer, -- the greatest number of messages; null: only count them
    actor    text,
    reason   text,
    out next   bigint,
    out erased bigint,
    out purged bigint
)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    channels integer[] := case when channel is not null then array(select c.id from leat.channels c where c.name = erase.channel) end;
    chosen   record;
    gone     bigint[];
begin
    purged := 0;
    if channels = '{}' then
        raise exception 'There never was a channel %.', to_json(channel) using errcode = 'LE002', column = 'channel';
    end if;
    if page is not null then
        perform pg_advisory_xact_lock(leat_core.lock_class('erase'), 1);
    end if;
    if ids is not null then
        next := upto;
        select coalesce(array_agg(distinct e.position) filter (where e.payload is not null), '{}') as origins,
            array_agg(o.id) filter (where o.origin is null) as missing
        into chosen
        from (
            select u.id, coalesce(
                (select e.position from leat.events e where e.position = u.id and e.kind = 'message.published'),
                (
                    -- The event of a copy comes after the copy's id. This search goes as far as the one of
                    -- queries.beginning.
                    select c.origin_ids[array_position(c.message_ids, u.id)]
                    from (
                        select e.message_ids, e.origin_ids
                        from leat.events e
                        where e.kind = 'message.copied' and e.origin_ids is not null and e.position > u.id
                          and e.position <= least(u.id, 9223372036854775807 - 10000000) + 10000000
                        order by e.position
                        limit 100000
                    ) c
                    where u.id = any (c.message_ids)
                    limit 1
                )) as origin
            from unnest(erase.ids) u (id)
            offset 0
        ) o
        left join leat.events e on e.position = o.origin;
        gone := array(select m.id from unnest(chosen.missing) m (id) where m.id < (select b.first_position from leat.log_begin b) order by m.id);
        if cardinality(gone) < cardinality(chosen.missing) then
            raise exception 'There is no message % in the log.', (select m.id from unnest(chosen.missing) m (id) where m.id <> all (gone) limit 1)
                using errcode = 'LE008', column = 'messageIds';
        end if;
    else
        -- The page counts from its first event, because a restore skips positions.
        next := least(upto, (select min(e.position) from leat.events e where e.position > after) + 99999);
        select coalesce(array_agg(distinct f.origin) filter (where f.taken), '{}') as origins, min(f.position) filter (where not f.taken) as rest
        into chosen
        from (
            select f.origin, f.position, page is null or (row_number() over w <= page
                and sum(f.size) over w - f.size < 67108864) as taken -- bytes of payloads, which the digests have to read
            from (
                (
                    select e.position as origin, e.position, octet_length(e.payload) as size
                    from leat.events e
                    where e.position > after and e.position <= next
                      and e.kind = 'message.published' and e.payload is not null
                      and (channels is null or e.channel_id = any (channels))
                      and (erase.key is null or e.routing_key = erase.key)
                      and (erase.headers is null or e.headers @> erase.headers)
                    order by e.position
                    limit page + 1 -- one more says where the next page begins
                )
                union all
                select o.position, e.position, octet_length(o.payload)
                from leat.events e
                cross join lateral rows from (unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys')) i (origin, key)
                cross join lateral ( -- the limit keeps PostgreSQL from joining the whole log
                    select o.* from leat.events o where o.position = i.origin and o.payload is not null limit 1
                ) o
                where e.position > after and e.position <= next
                  and e.kind = 'message.copied' and e.origin_ids is not null
                  and (channels is null or e.channel_id = any (channels))
                  and (erase.key is null or coalesce(e.routing_key, i.key) = erase.key)
                  and (erase.headers is null or o.headers @> erase.headers)
                  -- Otherwise the message was chosen where it was published.
                  and (o.channel_id <> all (channels) or o.routing_key <> erase.key)
            ) f
            window w as (order by f.position, f.origin)
        ) f;
        next := coalesce(chosen.rest - 1, next);
    end if;
    erased := cardinality(chosen.origins);
    if page is null or (erased = 0 and coalesce(gone, '{}') = '{}') then
        return;
    end if;
    if erased > 0 then
        purged := leat_core.purge_erased(chosen.origins, actor);
        erased := leat_core.erase_contents(chosen.origins, actor, reason);
    end if;
    if gone <> '{}' then
        -- Archives may have these messages. The next run of leat archive erases them there.
        perform leat_core.append('message.erased', null, actor, gone, jsonb_strip_nulls(jsonb_build_object('reason', reason, 'archived', true)));
    end if;
end
$$;
