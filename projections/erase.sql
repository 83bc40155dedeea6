-- Removes messages from their queues, because the payloads of their origins are being erased, and
-- returns the number of these messages. This includes copies, dead letters and messages in flight.
-- A consumer that still has such a message gets lease_lost or already_settled for it. Each queue
-- gets a message.purged event with the reason erased.
--
-- The caller holds the lock erase, so no republish makes more copies. If another transaction moves
-- a message of these origins meanwhile, the function raises lock_not_available, and the caller
-- tries again.
create function leat_core.purge_erased(origins bigint[], actor text) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off as $$
#variable_conflict use_column
declare
    now_   timestamptz := clock_timestamp();
    wanted int8multirange := (select range_agg(int8range(o, o, '[]')) from unnest(origins) o);
    part   record;
    moved  record;
    purged bigint := 0;
    queues integer[] := '{}';
begin
    perform leat_core.need_views();
    if exists (select from leat.unplaced) then
        perform leat_core.place_unplaced();
    end if;
    perform from (
        select distinct r.channel_id, r.routing_key
        from leat.queue_runs r
        where r.ctid = any (array(select leat_core.runs_of(wanted))) and r.fifo and r.state < 3
        order by r.channel_id, r.routing_key
    ) k
    cross join lateral (
        select from leat.lanes l
        where l.channel_id = k.channel_id and l.routing_key = k.routing_key
        order by l.turn desc
        limit 1
        for update
    ) l;
    for part in
        select h.channel_id, array_agg(h.tid) as runs
        from (
            select r.channel_id, r.ctid as tid
            from leat.queue_runs r
            where r.ctid = any (array(select leat_core.runs_of(wanted)))
            order by r.channel_id, r.first_id
            for update
        ) h
        group by h.channel_id
        order by h.channel_id
    loop
        select m.* into moved
        from leat_core.move_runs(now_, 'message.purged', part.channel_id, actor, leat_core.split_runs(part.runs, (
            select range_agg(int8range(i.id, i.id, '[]'))
            from leat.queue_runs r
            cross join lateral unnest(r.ids, r.origins) i (id, origin)
            where r.ctid = any (part.runs) and wanted @> coalesce(i.origin, i.id))), data => '{"reason": "erased"}') m;
        purged := purged + moved.size;
        queues := queues || part.channel_id;
    end loop;
    if exists (select leat_core.runs_of(wanted))
        or exists (select from leat.unplaced u cross join lateral unnest(coalesce(u.origins, u.ids)) o where wanted @> o)
    then
        raise exception 'another transaction moves messages that are being erased' using errcode = '55P03';
    end if;
    if queues <> '{}' then
        perform leat_core.wake(queues); -- the next messages of FIFO keys may be ready now
    end if;
    return purged;
end
$$;

-- Returns the runs that have messages with these origins. It reads all runs, so the cheap condition
-- comes first.
create function leat_core.runs_of(wanted int8multirange) returns setof tid
language sql stable as $$ -- runs under its callers' settings
    select r.ctid
    from leat.queue_runs r
    where (r.origins is not null or wanted && int8range(r.first_id, r.ids[cardinality(r.ids)], '[]'))
      and exists (select from unnest(coalesce(r.origins, r.ids)) o where wanted @> o)
$$;

-- Replaces the dedup ids of erased messages by their pseudonyms, under which leat.dedup has them until
-- their window ends. A publish calls this only before leat.channels.erased_until.
create function leat_core.mask_dedup(channel integer, now_ timestamptz, dedup_ids text[]) returns text[]
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return array(
        select coalesce((select d.dedup_id from leat.dedup d where d.channel_id = channel and d.dedup_id = u.masked and d.expires_at > now_), u.id)
        from (select u.id, u.n, leat_core.pseudonym(u.id) as masked from unnest(dedup_ids) with ordinality u (id, n) offset 0) u
        order by u.n);
end
$$;
