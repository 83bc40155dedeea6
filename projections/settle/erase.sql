-- Removes messages from their queues, because the payloads of their origins are being erased, and
-- returns the number of these messages. This includes copies, dead letters and messages in flight.
-- A consumer that still has such a message gets lease_lost or already_settled for it. Each queue
-- gets a message.purged event with the reason. A restore gives the reason lost if it lacks the origins.
--
-- The caller holds the lock erase, so no republish makes more copies. If another transaction moves
-- a message of these origins meanwhile, the function raises lock_not_available, and the caller
-- tries again.
create function leat_core.purge_erased(origins bigint[], actor text, reason text default 'erased') returns bigint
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
        where r.ctid = any (array(select leat_core.runs_of(wanted))) and r.fifo and r.state < $DEAD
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
            where r.ctid = any (part.runs) and wanted @> coalesce(i.origin, i.id))), data => jsonb_build_object('reason', purge_erased.reason)) m;
        purged := purged + moved.size;
        queues := queues || part.channel_id;
    end loop;
    if leat_core.is_queued(origins) then
        raise exception 'another transaction moves messages that are being erased' using errcode = '55P03';
    end if;
    if queues <> '{}' then
        perform leat_core.wake(queues); -- the next messages of FIFO keys may be ready now
    end if;
    return purged;
end
$$;

-- Reports whether a queue has a message with one of these origins.
create function leat_core.is_queued(origins bigint[]) returns boolean
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    wanted int8multirange := (select range_agg(int8range(o, o, '[]')) from unnest(origins) o);
begin
    perform leat_core.need_views();
    return wanted is not null and (exists (select leat_core.runs_of(wanted))
        or exists (select from leat.unplaced u cross join lateral unnest(coalesce(u.origins, u.ids)) o where wanted @> o));
end
$$;

-- Returns the runs that have messages with these origins. It reads all runs, so the cheap condition comes first.
create function leat_core.runs_of(wanted int8multirange) returns setof tid
language sql stable as $$ -- runs under its callers' settings
    select r.ctid
    from leat.queue_runs r
    where (r.origins is not null or wanted && int8range(r.first_id, r.ids[cardinality(r.ids)], '[]'))
      and exists (select from unnest(coalesce(r.origins, r.ids)) o where wanted @> o)
$$;

-- Keeps publishers out of the channels that still know the dedup id of one of these messages. Otherwise a retry could
-- miss both the id and its pseudonym, and store the message again.
create function leat_core.hold_dedup(origins bigint[]) returns void
language plpgsql set search_path = '' as $$
declare
    channels integer[] := array(
        select c.id from leat.channels c
        where c.id in (
            select d.channel_id
            from leat.events e
            join leat.dedup d on d.channel_id = e.channel_id and d.dedup_id = (e.data ->> 'dedupId') and d.message_id = e.position
            where e.position = any (origins))
        order by c.id
        for no key update);
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('channel'), c) from unnest(channels) c;
end
$$;

-- Takes the locks that an erasure needs before any row locks: the topology lock if it edits the catalog, and the append
-- locks of the streams whose versions or producers it changes. These also block retention on those streams.
create function leat_core.hold_for_erasure(catalog boolean, origins bigint[], streams integer[]) returns void
language plpgsql set search_path = '' as $$
begin
    if catalog then
        perform pg_advisory_xact_lock(leat_core.lock_class('topology'), 1);
    end if;
    perform leat_core.hold_dedup(origins);
    perform leat_core.take_append_locks(array(select distinct leat_core.append_lock(s, '') from unnest(streams) s order by 1), true);
    perform from leat.streams s where s.channel_id = any (streams) order by s.channel_id for update;
end
$$;

-- Removes the routing keys and headers of messages from the checkpoint, and blocks new checkpoints until the
-- transaction ends.
create function leat_core.erase_in_checkpoint(ids bigint[]) returns void
language plpgsql set search_path = '' as $$
#variable_conflict use_column
declare
    wanted int8multirange := (select range_agg(int8range(i, i, '[]')) from unnest(erase_in_checkpoint.ids) i);
begin
    if not pg_try_advisory_xact_lock(leat_core.lock_class('checkpoint'), 1) then
        raise exception 'a checkpoint copies messages that are being erased' using errcode = '55P03';
    end if;
    update leat.checkpoint_runs q
    set routing_key = null,
        keys = array(select case when wanted @> i.id then '' else coalesce(q.routing_key, i.key) end from unnest(q.ids, q.keys) i (id, key)),
        headers = case when not wanted @> all (q.ids) then q.headers end
    where wanted @> any (q.ids);
end
$$;

-- Removes routing keys from FIFO queues that hold no message with them any more, with their circuits. Returns the
-- keys that stay. The caller has purged the erased messages.
create function leat_core.forget_lanes(channels integer[], keys text[], actor text) returns table (channel_id integer, routing_key text)
language plpgsql set search_path = '' set enable_nestloop = off as $$
#variable_conflict use_column
declare
    now_    timestamptz := clock_timestamp();
    queue   record;
    locked  text[];
    held    text[];
    circuit leat.circuits;
begin
    for queue in
        select u.channel as id, array_agg(u.key) as keys
        from unnest(channels, keys) u (channel, key)
        where exists (select from leat.lanes l where l.channel_id = u.channel and l.routing_key = u.key)
           or exists (select from leat.circuits c where c.channel_id = u.channel and c.routing_key = u.key)
        group by u.channel
        order by u.channel
    loop
        locked := leat_core.hold_lanes(queue.id, queue.keys);
        held := array(
            select r.routing_key from leat.queue_runs r where r.channel_id = queue.id and r.routing_key = any (queue.keys)
            union
            select u.routing_key from leat.unplaced u where u.channel_id = queue.id and u.routing_key = any (queue.keys));
        for circuit in
            select c.* from leat.circuits c where c.channel_id = queue.id and c.routing_key = any (queue.keys) and c.routing_key <> all (held)
        loop
            if circuit.routing_key <> all (locked)
                or not leat_core.try_append_lock(leat_core.append_lock(queue.id, circuit.routing_key))
            then
                raise exception 'another transaction uses a routing key that is being erased' using errcode = '55P03';
            end if;
            perform leat_core.end_circuit(circuit, now_, actor, '{}', 'erasure');
        end loop;
        perform leat_core.free_lanes(now_, array[queue.id], locked) where locked <> '{}';
        delete from leat.lanes l where l.channel_id = queue.id and l.routing_key = any (locked) and l.state = $LANE_GONE;
        return query select queue.id, unnest(held);
    end loop;
end
$$;

-- Applies an erasure's edits to the read models. ids lists the erased messages and their copies, failures their failure
-- events, and renames is a list of erasure.Rename.
create function leat_core.follow_edits(ids bigint[], failures bigint[], renames jsonb) returns void
language plpgsql set search_path = '' as $$
#variable_conflict use_column
declare
    wanted   int8multirange := (select range_agg(int8range(i, i, '[]')) from unnest(ids) i);
    causes   jsonb := (
        select jsonb_object_agg(e.position, e.data - 'stack') from leat.events e where e.position = any (failures) and e.kind = 'message.dead_lettered');
    r        record;
    channels integer[]; -- parallel arrays: channel, unexpired dedup id and its pseudonym
    old_ids  text[];
    new_ids  text[];
begin
    -- Update the stored failure reason of other dead letters that share their dead-letter event with an erased message.
    if causes is not null then
        update leat.queue_runs q set cause = causes -> q.delivery::text
        where q.ctid = any (array(select x.ctid from leat.queue_runs x where x.state = $DEAD and x.cause <> causes -> x.delivery::text for update nowait));
        if exists (select from leat.queue_runs q where q.state = $DEAD and q.cause <> causes -> q.delivery::text) then
            raise exception 'another transaction moves messages whose reason is being erased' using errcode = '55P03';
        end if;
        update leat.checkpoint_runs q set cause = causes -> q.delivery::text where q.state = $DEAD and q.cause <> causes -> q.delivery::text;
    end if;

    select array_agg(d.channel_id), array_agg(d.dedup_id), array_agg(leat_core.pseudonym(d.dedup_id)) into channels, old_ids, new_ids
    from jsonb_to_recordset(renames) x ("table" text, channel integer, old text, message bigint)
    join leat.dedup d on d.channel_id = x.channel and d.dedup_id = x.old and d.message_id = x.message
    where x."table" = 'dedup';
    delete from leat.dedup d using unnest(channels, new_ids) u (channel, new) where d.channel_id = u.channel and d.dedup_id = u.new;
    with renamed as (
        update leat.dedup d set dedup_id = u.new
        from unnest(channels, old_ids, new_ids) u (channel, old, new)
        where d.channel_id = u.channel and d.dedup_id = u.old
        returning d.channel_id, d.expires_at
    )
    update leat.channels c
    set erased_until = d.until
    from (select d.channel_id, max(d.expires_at) as until from renamed d group by d.channel_id) d
    where c.id = d.channel_id and coalesce(c.erased_until < d.until, true);

    perform leat_core.mask_lasting(array_agg(x.channel), array_agg(x.message))
    from jsonb_to_recordset(renames) x ("table" text, channel integer, message bigint)
    where x."table" = 'dedup';

    for r in select * from jsonb_to_recordset(renames) x ("table" text, channel integer, old text, new text) where x."table" <> 'dedup' loop
        case r."table"
        when 'producers' then -- rename the producer to its pseudonym, replacing any older row of that name
            continue when not exists (select from leat.stream_producers p where p.channel_id = r.channel and p.producer = r.old);
            delete from leat.stream_producers p where p.channel_id = r.channel and p.producer = r.new;
            update leat.stream_producers p set producer = r.new where p.channel_id = r.channel and p.producer = r.old;
        when 'sequences' then
            update leat.stream_producers p set seq = '' where p.channel_id = r.channel and p.producer = '' and p.seq = r.old;
        when 'points' then
            update leat.points p set paused = r.new where p.channel_id = r.channel and p.paused = r.old;
        when 'configuration' then
            update leat.configuration c set data = f.state -> 'data' from leat_core.fold_catalog('configuration') f;
        end case;
    end loop;
    update leat.projections p set error = 'erased' where wanted @> p.failed_position;
end
$$;

-- After a restore, reapplies the erasures that happened after the restore point. It purges the erased messages, which
-- would otherwise be delivered without a payload, and deletes the erased schedules.
create function leat_core.finish_erasures() returns void
language plpgsql set search_path = '' as $$
begin
    perform leat_core.purge_erased(array_agg(e.position), 'leat')
    from leat.events e
    where e.kind = 'message.published' and e.payload is null
    having count(*) > 0;
    perform leat_core.record_catalog('schedule.deleted', s.channel_id, 'leat', jsonb_build_object('schedule', s.name))
    from leat.schedules s
    where s.headers = '{"leat-erased": true}';
end
$$;

-- Returns dedup_ids with the ids of erased messages replaced by their pseudonyms, because leat.dedup stores them in
-- that form until the dedup window ends. A publish calls this only until the time in leat.channels.erased_until.
create function leat_core.mask_dedup(channel integer, now_ timestamptz, dedup_ids text[]) returns text[]
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return array(
        select coalesce((select d.dedup_id from leat.dedup d where d.channel_id = channel and d.dedup_id = u.masked and d.expires_at > now_), u.id)
        from (select u.id, u.n, leat_core.pseudonym(u.id) as masked from unnest(dedup_ids) with ordinality u (id, n) offset 0) u
        order by u.n);
end
$$;

-- Replaces the digests of erased messages in leat.lasting_dedup by their pseudonyms. The arrays are parallel. A pseudonym
-- that is there already belongs to an earlier message, whose id had lapsed.
create function leat_core.mask_lasting(channels integer[], ids bigint[]) returns void
language sql set search_path = '' set enable_seqscan = off as $$
    with erased as (
        delete from leat.lasting_dedup l
        using unnest(channels, ids) m (channel, id)
        where l.message_id = m.id and l.erased_in is null
        returning l.message_id, l.digest, m.channel, l.answer
    )
    insert into leat.lasting_dedup (message_id, digest, erased_in, answer)
    select e.message_id, leat_core.digest_pseudonym(e.digest), e.channel, e.answer from erased e
    on conflict (digest) do update set message_id = excluded.message_id, answer = excluded.answer
$$;
