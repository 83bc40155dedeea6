-- Loads a key of a versioned stream, and checks whether an application's snapshot still matches the key's history. For
-- that, a load returns a fingerprint of the history, called the basis, which the application stores with the snapshot,
-- or passes to an append. It is an array of:
--
--   1  the stream's identity: the time of its declaration in microseconds, XOR the log ID. Before 1.6.0, only that time
--   2  the stream's epoch
--   3  the number of erased versions of the key, or -1 if retention has passed all of them, and only a snapshot recalls them
--   4  the erasure mark, which every erasure changes, when those were counted. While it stays the same, they are not counted again.

-- Returns the elements of the basis that all keys of a stream share. The planner inlines this. The erasure mark counts down
-- from -2, so that it never equals the mark of a release before 1.6.0, which was a log position or -1.
create function leat_core.stream_basis(channel integer, declared_at timestamptz, first_epoch bigint) returns table (identity bigint, epoch bigint, mark bigint)
language sql stable as $$
    select (extract(epoch from declared_at) * 1000000)::bigint # coalesce((select ('x' || l.id)::bit(64)::bigint from leat.log_identity l), 0),
        coalesce((select max(k.epoch) from leat.epochs k where k.channel_id = channel), first_epoch),
        -2 - coalesce((select n.erasures from leat.erasure_count n), 0)
$$;

-- Returns a page of a key's entries in leat.stream_keys with their content, and then a row with the state of the key.
-- Only that row has a head, and its columns before head mean nothing. The column "at" is null for an entry without
-- content, such as a tombstone. Starting a statement costs more than reading a short history, so those for erased and
-- trimmed versions run only if the key may have any.
--
--   from_version  the page's first version; 0: the oldest, or the newest if backwards
--   max_bytes     the page ends with the entry that brings it to this size
--   head, first   the key's highest version, and the lowest that retention has not removed
--   audited       the stream's policy asks for reads to be recorded
--   before_gap    the stream has lost messages after the key's last one, so the key may have had more
--
-- leat_core.key_basis describes the others. If taken is null, so are basis and valid.
create function leat_core.key_page(
    stream text, key text, from_version bigint, backwards boolean, max_entries integer, max_bytes bigint, taken bigint, known bigint[]
) returns table (
    version bigint, stream_offset bigint, message_id bigint, origin_id bigint, payload bytea, content_type text, headers jsonb, at timestamptz, causes jsonb,
    head bigint, first bigint, trimmed bigint, spent bigint[], basis bigint[], valid boolean, audited boolean, before_gap boolean)
language plpgsql stable set enable_seqscan = off set enable_sort = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
declare
    channel    record;
    verdict    record;
    page       leat.stream_keys[];
    origins    bigint[];
    copies     bigint[];
    in_batches boolean;     -- the rest of the page is read by leat_core.key_contents
    entries    integer := 0;
    tombstones integer := 0;
    restarted  bigint := 0; -- the version after which the key began anew, because all its messages were erased or undone
begin
    select c.id, c.name, c.audited, c.declared_at, c.epoch as first_epoch, b.identity, b.epoch, b.mark,
        (select true from leat.spent_versions s where s.channel_id = c.id limit 1) as has_spent,
        coalesce(f.version + (f.stream_offset is null)::integer, 1) as first,
        f.version >= from_version and exists (select from leat.closed_partitions p where p.high > f.message_id) as begins_closed
    into channel
    from leat.channels c
    cross join lateral leat_core.stream_basis(c.id, c.declared_at, c.epoch) b
    left join lateral (select * from leat.stream_keys k where k.channel_id = c.id and k.routing_key = key order by k.version limit 1) f on true
    where c.name = stream and c.deleted_at is null and c.versioned;
    if not found then
        perform leat_core.versioned_stream(stream); -- raises the error
    end if;

    -- One statement reads the usual page. From the first copy, or message in a closed partition, batches are cheaper.
    in_batches := backwards or channel.begins_closed;
    version := greatest(from_version, channel.first); -- where the batches begin
    if not in_batches then
        for version, stream_offset, message_id, payload, content_type, headers, at, causes, in_batches in
            select k.version, k.stream_offset, k.message_id, c.*, k.stream_offset is not null and c.at is null
            from leat.stream_keys k
            left join lateral (
                select e.payload, coalesce(e.content_type, 'application/json'), coalesce(e.headers, '{}'), e.at, e.data -> 'causedBy'
                from leat_core.active_events() e
                where e.position = k.message_id and k.copied is null
                limit 1
            ) c on true
            where k.channel_id = channel.id and k.routing_key = key and k.version >= greatest(from_version, channel.first)
            order by k.version
            limit max_entries
        loop
            exit when in_batches;
            return next;
            entries := entries + 1;
            tombstones := tombstones + (stream_offset is null)::integer;
            max_bytes := max_bytes - coalesce(octet_length(payload), 0) - coalesce(pg_column_size(headers), 0);
            exit when max_bytes <= 0;
        end loop;
    end if;
    if in_batches then
        if backwards then
            select array_agg(k.entry), array_agg(coalesce(k.origin_id, k.message_id)), case when count(k.copied) > 0 then array_agg(k.copied) end
            into page, origins, copies
            from (
                select k as entry, k.* from leat.stream_keys k
                where k.channel_id = channel.id and k.routing_key = key and k.version <= coalesce(nullif(from_version, 0), 9223372036854775807)
                order by k.version desc
                limit max_entries) k;
        else
            select array_agg(k.entry), array_agg(coalesce(k.origin_id, k.message_id)), case when count(k.copied) > 0 then array_agg(k.copied) end
            into page, origins, copies
            from (
                select k as entry, k.* from leat.stream_keys k
                where k.channel_id = channel.id and k.routing_key = key and k.version >= key_page.version
                order by k.version
                limit max_entries - entries) k;
        end if;
        for version, stream_offset, message_id, origin_id, payload, content_type, headers, at, causes in
            select c.version, c.stream_offset, c.message_id, c.origin_id, c.payload, c.content_type, c.headers, c.at, c.causes
            from leat_core.key_contents(page, origins, copies) c
        loop
            return next;
            entries := entries + 1;
            tombstones := tombstones + (stream_offset is null)::integer;
            max_bytes := max_bytes - coalesce(octet_length(payload), 0) - coalesce(pg_column_size(headers), 0);
            exit when max_bytes <= 0;
        end loop;
    end if;

    if not backwards and entries between 1 and max_entries - 1 and max_bytes > 0 then
        head := version;
    else
        head := coalesce((select h.version from leat_core.key_head(channel.id, key) h), 0);
    end if;
    first := channel.first;
    trimmed := 0;
    audited := channel.audited;
    if channel.epoch <> channel.first_epoch then -- only a restore's trim at a gap leaves messages of keys before the stream's start
        before_gap := exists (select from leat_core.key_head(channel.id, key) h, leat.streams s where s.channel_id = channel.id and h.stream_offset < s.first_offset);
    end if;
    if channel.has_spent then
        select array_agg(array[s.version, s.highest]), coalesce(max(s.highest) filter (where s.version in (0, s.highest)), 0)
        into spent, restarted
        from leat_core.spent_of(channel.id, key) s;
    end if;
    -- Retention leaves a tombstone, but erasing the key's last message moves it to the erased version. So in a trimmed
    -- stream, a tombstone at any version is a sign that retention removed the key's first messages.
    if first > restarted + 1 then
        trimmed := coalesce((
            select first - 1 from leat.stream_keys k
            where k.channel_id = channel.id and k.routing_key = key and k.stream_offset is null
              and (select s.first_offset > 0 from leat.streams s where s.channel_id = channel.id)
            order by k.version
            limit 1), 0);
    end if;
    if taken is not null then
        verdict := leat_core.key_basis(channel, key, head, entries - tombstones = head and spent is null, trimmed, spent, taken, known);
        basis := verdict.basis;
        valid := verdict.valid;
    end if;
    payload := null;
    headers := null;
    return next;
end
$$;

-- Counts the versions of a key from low to high that have no message, apart from those that a restore has undone.
create function leat_core.count_erased(channel integer, key text, low bigint, high bigint, spent bigint[], out erased bigint)
language plpgsql stable as $$ -- runs under its callers' settings
begin
    select greatest(high - low + 1, 0) - count(k.stream_offset) into erased
    from leat.stream_keys k
    where k.channel_id = channel and k.routing_key = key and k.version >= low;
    if spent is not null then
        erased := erased - (
            select count(distinct v) from generate_subscripts(spent, 1) n, generate_series(greatest(spent[n][1] + 1, low), least(spent[n][2], high)) v);
    end if;
end
$$;

-- Returns the current basis of a key, and whether an application's snapshot of the key is still valid. Arguments:
--
--   stream   its id, name, declared_at, first_epoch, and the columns of leat_core.stream_basis
--   intact   the caller has seen a message for each version, so none is erased
--   trimmed  the last version that retention has removed
--   spent    the key's (version, highest) pairs from leat.spent_versions
--   taken    the version at which the snapshot was taken
--   known    the basis stored with the snapshot
create function leat_core.key_basis(
    stream record, key text, head bigint, intact boolean, trimmed bigint, spent bigint[], taken bigint, known bigint[],
    out basis bigint[], out valid boolean
)
language plpgsql stable as $$ -- runs under its callers' settings
declare
    channel  integer := stream.id;
    declared bigint := extract(epoch from stream.declared_at) * 1000000;
    span     bigint[];
    low      bigint := trimmed + 1; -- where the key's present history begins
    erased   bigint;
    later    bigint := 0; -- those of the erased versions that follow the snapshot
    lacking  boolean := known[3] <> 0; -- the snapshot was made after an erasure
begin
    valid := taken <= head;
    if lacking then
        known[3] := greatest(known[3], 0);
    end if;
    if spent is not null then
        foreach span slice 1 in array spent loop
            if span[1] in (0, span[2]) then -- all messages of the key were erased, or undone by a restore
                low := greatest(low, span[2] + 1);
                span[1] := 0;
            end if;
            valid := valid and taken not between span[1] + 1 and span[2];
        end loop;
    end if;
    -- A snapshot stored without a basis has an unknown age, so assume that it dates from the first stream of this name.
    if known is null and taken > 0 and trimmed = 0 then
        known := array[declared, stream.first_epoch, 0, 0];
        valid := valid and not exists (select from leat.channels c where c.name = stream.name and c.id <> channel and c.versioned);
    end if;

    -- Without a new erasure, the known count still holds, unless retention may have removed some of the versions that it counted.
    if (known[1], known[2], known[4]) = (stream.identity, stream.epoch, stream.mark) and valid and (trimmed = 0 or known[3] = 0) then
        erased := known[3];
    elsif intact then
        erased := 0;
    else
        erased := leat_core.count_erased(channel, key, low, head, spent);
    end if;
    basis := array[stream.identity, stream.epoch, erased, stream.mark];

    if taken = 0 or not valid then
        return;
    elsif known is null then -- a snapshot of trimmed messages cannot be rebuilt, so accept it when in doubt
        valid := leat_core.count_erased(channel, key, greatest(taken, low), head, spent) = 0;
        return;
    end if;
    if trimmed > 0 and erased > known[3] then -- the snapshot cannot be rebuilt, and may contain none of the newly erased events
        later := leat_core.count_erased(channel, key, greatest(taken + 1, low), head, spent);
    end if;
    valid := known[1] in (declared, stream.identity) and (erased = known[3] or erased - later <= known[3] and trimmed > 0);
    if valid and known[2] <> stream.epoch then -- the stream was restored: the last message of the snapshot must predate that
        valid := exists (
            select from leat.past_epochs p
            where p.channel_id = channel and p.epoch = known[2] and p.same_below > coalesce((
                select k.stream_offset from leat.stream_keys k
                where k.channel_id = channel and k.routing_key = key and k.version <= taken
                order by k.version desc
                limit 1), -1));
    end if;
    if valid and lacking and erased = 0 then
        basis[3] := -1;
    end if;
end
$$;

-- Returns the indexes of the messages whose basis is outdated. Such a message's writer has decided on a history that an
-- erasure or a restore may have changed, or that belongs to another stream or log. The caller holds the stream's append
-- lock, which erasures take too. bases has the text of an array for each message, or null. Those of snapshots are left to
-- leat_core.is_outdated_snapshot.
create function leat_core.outdated_bases(entry leat.channels, keys text[], bases text[], out outdated integer[])
language plpgsql stable as $$ -- runs under its callers' settings
declare
    now_  record;
    page  record;
    known bigint[];
begin
    select b.* into now_ from leat_core.stream_basis(entry.id, entry.declared_at, entry.epoch) b;
    for n in 1 .. cardinality(bases) loop
        known := bases[n];
        continue when known is null or cardinality(known) > 4 or (known[1], known[2], known[4]) = (now_.identity, now_.epoch, now_.mark);
        -- Something has happened since the load, but usually to other keys, and this one still has every version.
        continue when known[:3] = array[now_.identity, now_.epoch, 0]
            and (select count(k.stream_offset) = max(k.version) from leat.stream_keys k where k.channel_id = entry.id and k.routing_key = keys[n]);
        -- Erasures among trimmed versions cannot be counted.
        select p.basis, p.trimmed into page from leat_core.key_page(entry.name, keys[n], 9223372036854775807, false, 0, 1, 0, null) p;
        if page.basis[:3] <> known[:3] or page.trimmed > 0 then
            outdated := outdated || n;
        end if;
    end loop;
end
$$;

-- Reports whether a snapshot that is about to be stored may contain an erased event. known has its basis, followed by its version.
-- The lock makes an erasure's transaction wait for the snapshot, which it then finds. While such a transaction runs, all
-- snapshots are refused: waiting for it with the append lock of their stream could deadlock.
create function leat_core.is_outdated_snapshot(key text, known bigint[]) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    stream record;
begin
    if not pg_try_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1) then
        return true;
    elsif known[4] = (select b.mark from leat_core.stream_basis(null, null, null) b) then
        return false;
    end if;
    select c.name, c.deleted_at into stream
    from leat.channels c, leat_core.stream_basis(c.id, c.declared_at, c.epoch) b
    where c.versioned and b.identity = known[1];
    if not found or stream.deleted_at is not null then
        return found;
    end if;
    -- Erasures among trimmed versions cannot be counted.
    return (select not p.valid or p.trimmed > 0 from leat_core.key_page(stream.name, key, 9223372036854775807, false, 0, 1, known[5], known[:4]) p);
end
$$;

-- Returns the version of a key at a position (upto) or at a time (moment); the other one is null. A version without a
-- message has no date, so it counts as earlier unless it follows a later message. This needs only what the stream keeps.
create function leat_core.key_version_at(stream text, key text, upto bigint, moment timestamptz) returns bigint
language plpgsql stable set enable_seqscan = off set enable_sort = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
declare
    channel leat.channels := leat_core.versioned_stream(stream);
    reached bigint := (select s.version from leat_core.key_state(channel.id, key) s);
    low     bigint := 1;
    high    bigint := reached;
    middle  bigint;
    probe   record;
begin
    if channel.epoch > upto or channel.declared_at > moment then
        raise exception 'The stream % was declared after that moment. Only the log has the messages of an earlier one.', to_json(stream)
            using errcode = 'LE002';
    end if;
    while low <= high loop
        middle := low + (high - low) / 2;
        select k.version, coalesce(k.copied, k.message_id) > upto or c.at > moment as is_later into probe
        from leat.stream_keys k
        cross join lateral leat_core.key_content(k.message_id, k.origin_id, k.copied) c
        where k.channel_id = channel.id and k.routing_key = key and k.version between middle and high and k.stream_offset is not null
        order by k.version
        limit 1;
        if not found then
            high := middle - 1;
        elsif probe.is_later then
            reached := probe.version - 1;
            high := middle - 1;
        else
            low := probe.version + 1;
        end if;
    end loop;
    return reached;
end
$$;
