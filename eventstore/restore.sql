-- A restored database looks like the original, but the original may have had later events, which
-- readers have seen. leat.identity identifies this database, and leat.home stores its identity at
-- the last check.

-- Detects that the database was restored, copied or reverted to an earlier state, and then begins a new epoch. Returns
-- the data of the log.restored event, or null, and the database's copy ID. The parameters seen and seen_at identify the
-- last published message that the calling broker knows of. Its loss reveals a restored disk snapshot, which leaves the
-- database's identity unchanged. served is the copy ID that the broker's last call returned.
--
-- A new PostgreSQL timeline counts as a restore, unless it is a lossless failover: commits waited for a standby, this
-- server was already running as a standby at the last commit, and a broker kept running throughout.
--
-- A restored database counts as a copy, whose original may still be running, unless it has replaced the original: a
-- running broker has reached both at the same address, or it was a streaming standby until the end.
create function leat_core.notice_restore(starting boolean, seen bigint default null, seen_at timestamptz default null, served uuid default null,
    out data jsonb, out serving uuid)
language plpgsql volatile set search_path = '' set lock_timeout = '5s' as $$
declare
    stored_home       leat.home;
    now_              leat.identity;
    waits_for_standby boolean := current_setting('synchronous_standby_names') <> '' and current_setting('synchronous_commit') not in ('off', 'local');
    branch_           text := leat_core.neon_branch();
    replayed          timestamptz;
    promoted          boolean; -- this server was running as a standby at the last commit
    lost              boolean := false;
    moved             boolean;
begin
    if pg_is_in_recovery() then
        return;
    end if;
    select i.* into now_ from leat.identity i;
    select h.* into stored_home from leat.home h;
    serving := stored_home.copy_id;
    if seen > coalesce(stored_home.restored, 0) and (seen_at < pg_postmaster_start_time() or stored_home.timeline <> now_.timeline)
        and not exists (select from leat_core.event(seen) e where e.at = seen_at)
    then
        lost := not exists (select from leat.log_begin b where b.first_position > seen)
            and not exists (select from leat.log_gaps g where seen between g.low and g.high);
    end if;
    if not lost and (stored_home.cluster, stored_home.database, stored_home.timeline, stored_home.branch, stored_home.synchronous)
        = (now_.cluster, now_.database, now_.timeline, branch_, waits_for_standby)
    then
        return;
    end if;

    -- Commit without waiting for a synchronous standby: a newly promoted server may have none yet, and new connections
    -- are blocked until this commits.
    perform set_config('synchronous_commit', 'local', true);
    lock table leat.home in share row exclusive mode;
    select h.* into stored_home from leat.home h;
    if not found then
        insert into leat.home (cluster, database, timeline, branch, synchronous) values (now_.cluster, now_.database, now_.timeline, branch_, waits_for_standby)
        returning copy_id into serving;
        return;
    end if;
    update leat.home h set cluster = now_.cluster, database = now_.database, timeline = now_.timeline, branch = branch_, synchronous = waits_for_standby
    returning h.copy_id into serving;
    moved := (stored_home.cluster, stored_home.database) <> (now_.cluster, now_.database);
    replayed := leat_core.if_available('pg_last_xact_replay_timestamp', null::timestamptz);
    promoted := stored_home.branch = branch_ and pg_postmaster_start_time() < replayed;
    if not moved and stored_home.branch = branch_ and not (lost and seen > coalesce(stored_home.restored, 0)) and (stored_home.timeline = now_.timeline
        or (stored_home.synchronous and promoted and (not starting or exists (select from leat.brokers b where b.until > clock_timestamp()))))
    then
        return;
    end if;
    data := leat_core.begin_epoch(
        -- Estimate the time to which the database was restored. Add 100 ms to the last replayed commit, because commit
        -- times only roughly follow WAL order.
        case when not moved and (lost or replayed is not null or stored_home.branch <> branch_) then greatest(replayed + '100 ms', pg_postmaster_start_time()) end,
        jsonb_build_object(
            'from', jsonb_build_object('cluster', stored_home.cluster::text, 'database', stored_home.database::bigint, 'timeline', stored_home.timeline),
            'to', jsonb_build_object('cluster', now_.cluster::text, 'database', now_.database::bigint, 'timeline', now_.timeline)),
        is_copy => moved or (served = stored_home.copy_id
            or promoted and leat_core.if_available('pg_last_wal_receive_lsn', null::pg_lsn) is not null) is not true);
    select h.copy_id into serving from leat.home h;
end
$$;

-- Returns true if the database has a new identity that leat_core.notice_restore has not handled yet, so that leat.home
-- cannot say whether it is a copy. That may last, because a broker also starts if its first check times out on a lock.
create function leat_core.restore_unchecked() returns boolean
language sql set search_path = '' as $$
    select exists (
        select from leat.home h, leat.identity i
        where (h.cluster, h.database, h.timeline, h.branch) <> (i.cluster, i.database, i.timeline, leat_core.neon_branch()))
$$;

-- Appends a log.restored event with data, and begins a new epoch of each stream. Returns the
-- event's data. recovered is the time to which the database went back, or null if unknown. SQL callers may have
-- published since then, and their messages belong to the new epoch. With is_copy, the original may still be running, so
-- the database gets a new copy ID and waits for a takeover.
create function leat_core.begin_epoch(recovered timestamptz, data jsonb, is_copy boolean default true) returns jsonb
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
    data := data || jsonb_build_object(
        'epoch', new_,
        'lastPosition', coalesce(kept.position, 0),
        'streams', coalesce((select jsonb_object_agg(k.channel_id, k.began) from leat.epochs k where k.epoch = new_), '{}'));
    update leat.home h
    set restored = leat_core.append('log.restored', null, 'leat', '{}', data),
        restored_after = coalesce(kept.position, 0),
        restored_at = clock_timestamp();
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
