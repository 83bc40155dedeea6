-- A restored database looks like the original, but the original may have had later events, which
-- readers have seen. leat.identity identifies this database, and leat.home stores its identity at
-- the last check.

-- Detects that the database was restored, copied or reverted to an earlier state, or that this cannot be ruled out, and
-- then begins a new epoch. leat_core.judge_start has the rules. Returns the data of the log.restored or log.advanced
-- event, or null, the database's copy ID, and whether the event is log.restored. For a copy at a new endpoint, moved has
-- the earlier endpoints and the new ones, as two texts.
--
-- The other parameters are what the calling broker remembers. seen and seen_at identify the last published message that
-- it knows of, whose loss proves a restore. served is the copy ID that its last call returned, at checked_at, from a
-- server that had started at run_began. endpoints has each host:port of the broker's URL.
create function leat_core.notice_restore(starting boolean, seen bigint default null, seen_at timestamptz default null, served uuid default null,
    checked_at timestamptz default null, run_began timestamptz default null, endpoints text[] default null,
    out data jsonb, out serving uuid, out restored boolean, out moved text[])
language plpgsql volatile set search_path = '' set lock_timeout = '5s' as $$
declare
    was      leat.home;
    now_     leat.home;
    lost     boolean;
    followed boolean;
    verdict  record;
begin
    if pg_is_in_recovery() then
        return;
    end if;
    if leat_core.is_embedded() then -- its socket and port may change at any start
        endpoints := array[current_setting('data_directory')];
    end if;
    select h.* into was from leat.home h;
    now_ := leat_core.current_home(was, endpoints);
    serving := was.copy_id;
    lost := seen > coalesce(was.restored, 0) and (seen_at < now_.started_at or was.timeline <> now_.timeline);
    if lost then
        lost := leat_core.lacks_event(seen, seen_at);
    end if;
    if lost is not true and was is not distinct from now_ and exists (select from leat.witness) then
        return;
    end if;

    lock table leat.home in share row exclusive mode;
    insert into leat.home (cluster, database, timeline, branch, started_at) values (now_.cluster, now_.database, now_.timeline, now_.branch, '-infinity')
    on conflict do nothing;
    if found then -- the first check has nothing to compare with
        insert into leat.witness default values on conflict do nothing;
    end if;
    select h.* into was from leat.home h;
    now_ := leat_core.current_home(was, endpoints);
    -- Commit without waiting for a synchronous standby: a newly promoted server may have none yet, and new connections
    -- are blocked until this commits.
    perform set_config('synchronous_commit', 'local', true);
    followed := coalesce(served = was.copy_id, false);
    select j.* into verdict
    from leat_core.judge_start(was, now_, endpoints, followed, followed and leat_core.stop_was_watched(was, run_began, checked_at),
        not starting or exists (select from leat.brokers b where b.until > clock_timestamp())) j;
    restored := verdict.history = 'restored' or lost is true and seen > coalesce(was.restored, 0);
    if restored or verdict.history = 'unproven' then
        data := leat_core.move_ahead(was, now_, restored, verdict.is_copy, case when lost then seen end);
    end if;
    if verdict.is_copy and not was.endpoints && endpoints then
        moved := array[array_to_string(was.endpoints, ', '), (select string_agg(distinct e, ', ') from unnest(endpoints) e)];
    end if;
    -- The other endpoints lead to the original, or to a primary that this server has replaced. They may be reused for a copy.
    if verdict.is_copy or was.timeline <> now_.timeline and not was.endpoints && endpoints then
        now_.endpoints := endpoints;
    end if;
    insert into leat.witness default values on conflict do nothing;
    update leat.home h
    set (cluster, database, timeline, branch, synchronous, started_at, port, hosts, endpoints, files_at, backup_at)
            = (now_.cluster, now_.database, now_.timeline, now_.branch, now_.synchronous, now_.started_at, now_.port, now_.hosts,
               now_.endpoints, now_.files_at, now_.backup_at),
        replaced_at = case when (was.started_at, was.timeline) <> (now_.started_at, now_.timeline) and (followed or leat_core.has_streamed())
            then clock_timestamp() else h.replaced_at end
    returning h.copy_id into serving;
end
$$;

-- Returns whether the log has lost the event at a position, or has another one there than that of the time at, if given.
-- An event that retention has dropped is not lost.
create function leat_core.lacks_event(place bigint, at timestamptz default null) returns boolean
language sql stable set search_path = '' as $$
    select not exists (select from leat_core.event(place) e where e.at = coalesce(lacks_event.at, e.at))
       and not exists (select from leat.log_begin b where b.first_position > place)
       and not exists (select from leat.log_gaps g where place between g.low and g.high)
$$;

-- Begins the epoch after a change from was to now_, and returns its event's data. lost is a position that the log is
-- known to have lost, or null.
create function leat_core.move_ahead(was leat.home, now_ leat.home, restored boolean, is_copy boolean, lost bigint) returns jsonb
language plpgsql set search_path = '' as $$
declare
    replayed  timestamptz := leat_core.if_available('pg_last_xact_replay_timestamp', '-infinity'::timestamptz);
    recovered timestamptz;
    data      jsonb := jsonb_build_object(
        'from', jsonb_build_object('cluster', was.cluster::text, 'database', was.database::bigint, 'timeline', was.timeline),
        'to', jsonb_build_object('cluster', now_.cluster::text, 'database', now_.database::bigint, 'timeline', now_.timeline));
begin
    if (was.cluster, was.database) <> (now_.cluster, now_.database) then
        perform leat_core.repair_sequences();
    elsif lost < was.advanced then -- another broker has moved ahead already, without knowing of the loss
        data := data || coalesce((select jsonb_build_object('lastPosition', n.data -> 'lastPosition') from leat_core.log_notes('log.advanced', lost, 1) n), '{}');
    elsif lost is not null or was.branch <> now_.branch or coalesce(isfinite(replayed), was.started_at is distinct from now_.started_at) then
        -- Estimate the time to which the database was restored. Add 100 ms to the last replayed commit, because commit
        -- times only roughly follow WAL order. A server that hides that commit may have been a standby since its start.
        recovered := greatest(replayed + '100 ms', now_.started_at);
    end if;
    return leat_core.begin_epoch(recovered, data, is_copy, restored);
end
$$;

-- Returns true if the server has come up in a way that leat_core.notice_restore has not judged yet, so that leat.home
-- cannot say whether it is a copy. That lasts while an open transaction keeps the new epoch from beginning.
create function leat_core.restore_unchecked() returns boolean
language sql set search_path = '' as $$
    select exists (
        select from leat.home h, leat.identity i
        where (h.cluster, h.database, h.timeline, h.branch, h.started_at)
            <> (i.cluster, i.database, i.timeline, leat_core.neon_branch(), pg_postmaster_start_time()))
$$;

-- Skips the positions that may have been lost, begins a new epoch of each stream, and appends an event with data:
-- log.restored, or log.advanced if there is no evidence of a restore. Returns the event's data. recovered is the time to
-- which the database went back, or null if unknown. SQL callers may have published since then, and their messages belong
-- to the new epoch. With is_copy, the original may still be running, so the database gets a new copy ID and waits for a
-- takeover.
create function leat_core.begin_epoch(recovered timestamptz, data jsonb, is_copy boolean default true, restored boolean default true) returns jsonb
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    kept record; -- the last event that survived the restore
    new_ bigint;
begin
    select e.position, e.at into kept from leat_core.events_before(null, 1, recovered) e;
    -- Skip every position that the original may have issued, so that none is reused even if one backup is restored
    -- repeatedly. The original drew less than one position per microsecond, and may have skipped the rest of a
    -- partition. The last position gives an upper bound on leat_core.partition_size, however this copy is partitioned.
    -- After an earlier restore, the rest of a partition can be four times that size.
    perform leat_core.skip_positions(4 * least(8388608 + coalesce(kept.position, 0) / 8, 2147483648)
        + greatest(0, extract(epoch from clock_timestamp() - kept.at) * 1000000)::bigint);
    new_ := greatest((extract(epoch from clock_timestamp()) * 1000000)::bigint, (select max(k.epoch) + 1 from leat.epochs k));
    insert into leat.epochs (channel_id, epoch, began)
    select e.channel_id, new_, coalesce(leat_core.offset_at(e.channel_id, recovered + '1 microsecond', 0, e.next_offset), e.next_offset)
    from leat.stream_ends e;
    data := jsonb_build_object('lastPosition', coalesce(kept.position, 0)) || data || jsonb_build_object(
        'epoch', new_,
        'streams', coalesce((select jsonb_object_agg(k.channel_id, k.began) from leat.epochs k where k.epoch = new_), '{}'));
    if not begin_epoch.restored then
        -- The records of deliveries may be lost too, so older messages count as redelivered.
        update leat.home h set (advanced, unrecorded) = (select p, p from leat_core.append('log.advanced', null, 'leat', '{}', data) p);
        return data;
    end if;
    update leat.home h
    set restored = leat_core.append('log.restored', null, 'leat', '{}', data),
        restored_after = coalesce(kept.position, 0),
        restored_at = to_timestamp(new_ / 1e6), -- the epoch of the log's mirrors
        -- Where a takeover looks for lost events, even if the brokers have been given another archive by then.
        lost_after = coalesce(case when h.needs_takeover then coalesce(h.lost_after, h.restored_after) end, kept.position, 0),
        former_archives = array(
            select unnest(h.former_archives) where h.needs_takeover
            union
            select a.location from leat.archiver a where a.archived_to > 0);
    update leat.home h
    set copied = h.restored,
        copied_at = greatest(clock_timestamp(), kept.at), -- the original's clock may be ahead
        copy_id = gen_random_uuid(),
        needs_takeover = true,
        taken_over_at = null
    where is_copy;
    return data;
end
$$;

-- Returns whether the open partitions have an event in a range of positions that may have taken access away for good.
create function leat_core.may_revoke_access(after bigint, upto bigint) returns boolean
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
begin
    return exists (
        select from leat_core.active_events() e
        where e.kind in ('token.revoked', 'user.altered', 'user.deleted', 'vhost.declared', 'vhost.deleted')
          and e.channel_id is null and e.position > after and e.position <= upto and e.data is not null and leat_core.is_rare(e.kind, e.data));
end
$$;

-- Advances the sequence by distance, and extends the partitions that far. It waits for open appends,
-- and blocks new ones until the transaction ends. Only the owner may alter the sequence.
create function leat_core.skip_positions(distance bigint) returns void
language plpgsql security definer set search_path = '' as $$
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('partitions'), 1);
    lock table only leat.events in share update exclusive mode; -- make_partitions would give up instead of waiting for this lock
    alter sequence leat.position_seq cache 1; -- changes nothing, but locks the sequence
    perform leat_core.make_partitions(distance, 1);
    execute format('alter sequence leat.position_seq restart with %s', (select s.last_value + distance from leat.position_seq s));
    perform nextval('leat.position_seq');
    perform leat_core.make_partitions();
    -- Skip leat_core.fence, the lock that tells readers of an open append. Unlike setval, a sequence restart is
    -- transactional, so readers see the new positions only together with their events. The lock's position would also
    -- not match the old sequence that they still see.
    perform set_config('leat.fenced', 'on', true);
end
$$;
