-- Versioned streams, which number the messages of each routing key. A message's version is in its event (keyVersion, or
-- keyVersions for copies), or in a stream.indexed event if it was published before versioning was enabled.
-- leat.stream_keys indexes the versions. Writers hold the stream's append lock.

-- Returns a key's row with its current version, if it has one. The planner inlines this.
create function leat_core.key_head(channel integer, key text) returns setof leat.stream_keys
language sql stable as $$
    select k.* from leat.stream_keys k where k.channel_id = channel and k.routing_key = key order by k.version desc limit 1
$$;

-- Assigns key versions to new messages, request by request. A request with a wrong expected version gets none. One of
-- its messages then gets the status version_conflict, and its elements of the notes and versions arrays hold the
-- conflicting key and that key's prior version. So does a request with an outdated basis (key_page.sql), and one
-- that adds new messages to a duplicate with a basis, because nobody has checked the history that they follow.
--
-- Versions that an erasure or restore removed are skipped (spent_versions.sql). A client cannot know about such gaps,
-- so within one request it may give consecutive expected versions anyway.
create function leat_core.take_versions(
    entry leat.channels, keys text[], ids bigint[], requests integer[], expected bigint[], unchanged jsonb[],
    inout statuses leat.write_status[], inout notes text[], bases text[] default null, out versions bigint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    size   integer := cardinality(keys);
    slots  integer[];    -- each message's slot: the index of the first message with the same key
    heads  bigint[];     -- the current version of each distinct key, indexed by slot
    tops   bigint[];     -- per key: the highest erased or undone version; null if the stream has none
    blanks bigint[];     -- per key: a version at which it has no message, so that expecting 0 also matches
    shifts numeric[];    -- per key: how far the client's numbering lags because of skipped versions
    before bigint[];     -- for each message: its key's previous version
    slot   integer;
    spent  boolean;
    low    integer := 1; -- the first message of the request
    wanted numeric[];    -- per key: the next expected version, carried past duplicates
    failed integer;
    other  record;
    undone bigint[];     -- the new messages of refused requests
    stale  integer[];    -- the messages with an outdated basis
    doubt  boolean;      -- the request may store no further message
begin
    if not entry.versioned then
        statuses := array(
            select case when statuses[n] <> 'stored' then statuses[n] when num_nonnulls(expected[n], unchanged[n]) > 0 then 'not_versioned' else 'stored' end
            from generate_series(1, size) n);
        return;
    end if;
    select array_agg(m.first order by m.n), array_agg(coalesce((select h.version from leat_core.key_head(entry.id, m.key) h), 0) order by m.n),
        exists (select from leat.spent_versions s where s.channel_id = entry.id)
    into slots, heads, spent
    from (select u.key, u.n, min(u.n) over (partition by u.key collate "C") as first from unnest(keys) with ordinality u (key, n)) m;
    if spent then
        select array_agg(s.version order by u.n), array_agg(s.highest order by u.n), array_agg(case when s.blank then s.version end order by u.n)
        into heads, tops, blanks
        from unnest(keys) with ordinality u (key, n)
        cross join lateral leat_core.key_state(entry.id, u.key) s;
    end if;
    if bases is not null then
        stale := leat_core.outdated_bases(entry, keys, bases);
        for n in 1 .. size loop
            if cardinality(bases[n]::bigint[]) = 5 then
                stale := stale || case when leat_core.is_outdated_snapshot(keys[n], bases[n]::bigint[]) then array[n] end;
            end if;
        end loop;
    end if;
    versions := array_fill(null::bigint, array[size]);

    for high in 1 .. size loop
        continue when high < size and requests[high + 1] is not distinct from requests[high];
        failed := null;
        wanted := null;
        shifts := null;
        doubt := false;
        for n in low .. high loop
            slot := slots[n];
            wanted[slot] := coalesce(expected[n], wanted[slot])::numeric + 1;
            doubt := doubt or bases[n] is not null and (n = any (stale) or statuses[n] = 'duplicate') is true;
            continue when statuses[n] <> 'stored';
            if failed is null and (doubt or wanted[slot] <> heads[slot] + 1
                and (wanted[slot] + shifts[slot] = heads[slot] + 1 or (wanted[slot] = 1 and heads[slot] = blanks[slot])) is not true)
            then
                failed := n;
            end if;
            before[n] := heads[slot];
            heads[slot] := greatest(heads[slot], tops[slot]) + 1;
            versions[n] := heads[slot];
            if spent then
                shifts[slot] := heads[slot] - wanted[slot];
            end if;
        end loop;
        if unchanged[low] is not null and failed is null and coalesce('stored' = any (statuses[low:high]), true) then
            select u.key, coalesce(v.version, s.version) as version into other
            from jsonb_each(unchanged[low]) u
            cross join lateral leat_core.key_state(entry.id, u.key) s
            cross join lateral (
                select max(versions[i]) as version from unnest(array_positions(keys, u.key)) i where i < low and coalesce(statuses[i], 'stored') = 'stored'
            ) v
            where coalesce(v.version, s.version) <> u.value::bigint and not (u.value::bigint = 0 and s.blank and v.version is null)
            limit 1;
            failed := case when found then 0 end;
        end if;
        -- A request also fails if it contains a duplicate of a rejected message, because leat_core.refuse_requests will
        -- reject it.
        if failed is not null or ids[low:high] && undone then
            statuses := coalesce(statuses, leat_core.statuses(size));
            notes := coalesce(notes, array_fill(null::text, array[size]));
            failed := case when (ids[low:high] && undone) is not true then failed end;
            for n in reverse high .. low loop
                continue when statuses[n] <> 'stored';
                heads[slots[n]] := before[n];
                versions[n] := null;
                undone := undone || ids[n];
            end loop;
            if failed = 0 then
                failed := array_position(statuses, 'stored', low);
                statuses[failed] := 'version_conflict';
                notes[failed] := other.key;
                versions[failed] := other.version;
            elsif failed > 0 then
                statuses[failed] := 'version_conflict';
                notes[failed] := keys[failed];
                versions[failed] := heads[slots[failed]];
            end if;
        end if;
        low := high + 1;
    end loop;
end
$$;

-- Adds the new messages that have a version and a stream offset to the key version index (leat.stream_keys). starts has the
-- index of each stream's first message. Returns the event data (keyVersion and dedupId) for each message.
create function leat_core.index_messages(
    streams integer[], starts integer[], keys text[], versions bigint[], offsets bigint[], ids bigint[], dedup_ids text[], out data jsonb[]
)
language plpgsql as $$ -- runs under its callers' settings
begin
    insert into leat.stream_keys (channel_id, routing_key, version, stream_offset, message_id)
    select streams[width_bucket(n, starts)], keys[n], versions[n], offsets[n], ids[n]
    from generate_subscripts(ids, 1) n
    where versions[n] is not null and offsets[n] is not null;
    for n in 1 .. cardinality(ids) loop
        data[n] := nullif(jsonb_strip_nulls(jsonb_build_object('keyVersion', versions[n], 'dedupId', dedup_ids[n])), '{}');
    end loop;
end
$$;

-- Adds a batch of message copies to the version index, and returns their versions. event is the position that their
-- event gets.
create function leat_core.index_copies(p leat.parcel, event bigint, out versions bigint[])
language plpgsql as $$ -- runs under its callers' settings
begin
    with indexed as (
        insert into leat.stream_keys (channel_id, routing_key, version, stream_offset, message_id, origin_id, copied)
        select p.channel_id, m.key,
            (select s.highest from leat_core.key_state(p.channel_id, m.key) s) + row_number() over (partition by m.key order by m.n),
            p.first_offset + m.n - 1, m.id, m.origin, event
        from unnest(p.keys, p.ids, p.origins) with ordinality m (key, id, origin, n)
        returning version, stream_offset
    )
    select array_agg(i.version order by i.stream_offset) into versions from indexed i;
end
$$;

-- Computes a stream's leat.stream_keys rows from the log, for offsets less than the argument below. Each message gets
-- the key version recorded in its publish or copy event.
create function leat_core.logged_keys(channel integer, below bigint) returns setof leat.stream_keys
language sql stable set enable_seqscan = off set enable_bitmapscan = off as $$
    select k.version, k.place, k.id, k.origin, k.copied, channel, k.key collate "C"
    from leat_core.walk($q$
        select (e.data ->> 'keyVersion')::bigint, e.stream_offset, e.position, null::bigint, null::bigint, e.routing_key
        from leat_core.events_in($1, $2) e
        where e.channel_id = ($3)[1] and e.stream_offset < ($3)[2] and e.kind = 'message.published'
        union all
        select i.version::bigint, e.stream_offset + i.n - 1, i.id, i.origin, e.position, coalesce(e.routing_key, i.key)
        from leat_core.events_in($1, $2) e
        cross join lateral rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys'),
            jsonb_array_elements_text(e.data -> 'keyVersions')) with ordinality i (id, origin, key, version, n)
        where e.channel_id = ($3)[1] and e.stream_offset < ($3)[2] and e.kind = 'message.copied' and e.origin_ids is not null
          and e.stream_offset + i.n - 1 < ($3)[2]
    $q$, leat_core.stream_parts(channel, below), array[channel, below]) k (version bigint, place bigint, id bigint, origin bigint, copied bigint, key text)
$$;

-- Numbers the messages that a stream has when it becomes versioned. The caller keeps publishes out. Messages have
-- versions already if the stream was versioned before, and that change was lost in a gap of the log. They keep them.
-- Any other trimmed stream is refused, because its keys would show no gap for the messages that they have lost.
create function leat_core.index_stream(channel integer, actor text) returns void
language plpgsql set search_path = '' set work_mem = '64MB' set jit = off as $$
declare
    first bigint;
begin
    perform leat_core.need_read_committed('Versioning a stream');
    select s.first_offset into first from leat.streams s where s.channel_id = channel for update;
    if first > 0 and not (exists (select from leat.log_gaps)
        and exists (select from leat_core.logged_keys(channel, 9223372036854775807) k where k.version is not null))
    then
        raise exception 'cannot be switched on, because retention has trimmed the messages before offset %, so update would decide on a part of a history. '
            'Republish the whole history into a new versioned stream', first using errcode = 'LE003', column = 'versioned';
    end if;
    insert into leat.stream_keys (channel_id, routing_key, version, stream_offset, message_id, origin_id, copied)
    select channel, m.routing_key, m.n + coalesce(max(m.version - m.n) over (partition by m.routing_key order by m.stream_offset), 0),
        m.stream_offset, m.message_id, m.origin_id, m.copied
    from (
        select k.*, row_number() over (partition by k.routing_key order by k.stream_offset) as n
        from leat_core.logged_keys(channel, 9223372036854775807) k
        where k.stream_offset >= first or k.version is not null
    ) m;
    perform leat_core.append('stream.indexed', channel, actor, null, p.data)
    from (
        select jsonb_build_object('offset', min(k.stream_offset), 'keyVersions', jsonb_agg(k.version order by k.stream_offset)) as data
        from leat.stream_keys k
        where k.channel_id = channel and k.stream_offset >= first
        group by k.stream_offset / 10000
        order by k.stream_offset / 10000
    ) p;
    perform leat_core.mark_lost_versions(channel);
end
$$;

-- Replaces the rows of trimmed messages by one tombstone for each key.
create function leat_core.trim_keys(channel integer, first bigint) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    one record;
begin
    for one in
        select k.routing_key, max(k.version) as version from leat.stream_keys k where k.channel_id = channel and k.stream_offset < first group by 1
    loop
        delete from leat.stream_keys k where k.channel_id = channel and k.routing_key = one.routing_key and k.version <= one.version;
        insert into leat.stream_keys (channel_id, routing_key, version)
        select channel, one.routing_key, one.version
        where not exists ( -- skip if an erasure already left a tombstone with a later version
            select from leat.stream_keys k where k.channel_id = channel and k.routing_key = one.routing_key and k.stream_offset is null);
    end loop;
end
$$;

-- Computes leat.stream_keys from the log. If only_tombstones is true, it returns just the rows that keep the versions
-- of removed messages, for storing in a log.dropped event. Tombstones of messages after position upto may then be
-- missing. With a channel, it computes only that stream.
create function leat_core.fold_keys(only_tombstones boolean default false, upto bigint default null, channel integer default null)
returns setof leat.stream_keys
language plpgsql stable set search_path = '' set work_mem = '8MB' set jit = off as $$
declare
    s record;
begin
    for s in
        select f.channel_id as id, coalesce(k.first_offset, f.keys_from) as first_offset, least(k.first_offset, f.next_offset) as below
        from leat_core.fold_streams(false, coalesce(upto, 9223372036854775807)) f
        left join leat_core.kept_offsets() k on only_tombstones and k.channel_id = f.channel_id
        join leat.channels c on c.id = f.channel_id and c.versioned and c.id = coalesce(channel, c.id)
    loop
        return query
        with indexed as (
            select (e.data ->> 'offset')::bigint + v.n - 1 as place, v.version::bigint
            from (
                select e.data || '{}' as data -- the concatenation detoasts data only once
                from leat_core.rare_log('{stream.indexed}', channels => array[s.id]) e
                offset 0
            ) e
            cross join lateral jsonb_array_elements_text(e.data -> 'keyVersions') with ordinality v (version, n)
        ), joined as materialized ( -- a full join is never a nested loop, whatever the estimates
            select coalesce(m.version, i.version) as version, m.stream_offset, m.message_id, m.origin_id, m.copied, m.channel_id, m.routing_key
            from leat_core.logged_keys(s.id, s.below) m
            full join indexed i on i.place = m.stream_offset
            union all -- versions that were lost in a gap of the log (lost_versions.sql)
            select generate_series((e.data #>> '{lostVersions,0}')::bigint, (e.data #>> '{lostVersions,1}')::bigint),
                (e.data ->> 'lostOffset')::bigint, 0, null, null, s.id, e.routing_key collate "C"
            from leat_core.rare_log('{stream.indexed}', channels => array[s.id]) e
            where e.routing_key is not null and (e.data ->> 'lostOffset')::bigint < s.below
        )
        select j.* from joined j where j.stream_offset >= s.first_offset and j.version is not null
        union all
        select max(t.version), null, null, null, null, s.id, t.routing_key
        from (
            select j.routing_key, j.version from joined j where j.stream_offset < s.first_offset and j.version is not null
            union all -- tombstones of erased versions, recorded by leat_core.forget_versions
            select e.routing_key collate "C", (e.data ->> 'erasedVersion')::bigint
            from leat_core.rare_log('{stream.indexed}', channels => array[s.id]) e
            where e.routing_key is not null and e.data ? 'erasedVersion'
            union all
            select b.key collate "C", b.value::bigint from jsonb_each((select d.data -> 'keyVersions' -> s.id::text from leat_core.dropped_state() d)) b
        ) t
        group by t.routing_key;
    end loop;
end
$$;

-- Returns the last removed version of each stream key, by channel id and key. A log.dropped event stores these, so that
-- they outlive the dropped events.
create function leat_core.trimmed_versions(upto bigint) returns jsonb
language sql stable set search_path = '' as $$
    select coalesce(jsonb_object_agg(s.channel_id, s.keys), '{}')
    from (select k.channel_id, jsonb_object_agg(k.routing_key, k.version) as keys from leat_core.fold_keys(true, upto) k group by 1) s
$$;

-- Compares leat.stream_keys and leat.spent_versions with the log. If partitions were dropped by hand, rows found only
-- in the tables are not reported, because their events may have been lost.
create function leat_core.verify_keys() returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' set work_mem = '8MB' as $$
    select coalesce(f.message_id, k.message_id, 0), coalesce(f.channel_id, k.channel_id),
        case when f.version is not null then to_jsonb(f) || '{"table": "stream_keys"}' end, to_jsonb(k) || '{"table": "stream_keys"}'
    from leat_core.fold_keys() f
    full join leat.stream_keys k on (k.channel_id, k.routing_key, k.version) = (f.channel_id, f.routing_key, f.version)
    where f is distinct from k and (f.version is not null or not exists (select from leat_core.gaps() g where g.restored is null))
    union all
    select 0, coalesce(f.channel_id, s.channel_id), to_jsonb(f) || '{"table": "spent_versions"}', to_jsonb(s) || '{"table": "spent_versions"}'
    from leat_core.fold_spent() f
    full join leat.spent_versions s on (s.channel_id, s.pseudonym, s.highest, s.version) = (f.channel_id, f.pseudonym, f.highest, f.version)
    where s.version is null or (f.version is null and not exists (select from leat_core.gaps() g where g.restored is null))
$$;

-- Repairs the key version rows in leat.stream_keys and leat.spent_versions that differ from the log. The caller holds
-- the table lock.
create function leat_core.rebuild_keys() returns void
language sql set search_path = '' as $$
    with differences as materialized (
        select v.log is null as surplus, coalesce(v.log, v.view) as item from leat_core.verify_keys() v
    ), spent as (
        select d.surplus, s from differences d, jsonb_populate_record(null::leat.spent_versions, d.item) s where d.item ->> 'table' = 'spent_versions'
    ), unspent as (
        delete from leat.spent_versions v using spent w where w.surplus and v = w.s
    ), respent as (
        insert into leat.spent_versions select (w.s).* from spent w where not w.surplus
    ), wrong as (
        select d.surplus, r.* from differences d, jsonb_populate_record(null::leat.stream_keys, d.item) r where d.item ->> 'table' = 'stream_keys'
    ), removed as (
        delete from leat.stream_keys k using wrong w
        where w.surplus and (k.channel_id, k.routing_key, k.version) = (w.channel_id, w.routing_key, w.version)
    )
    insert into leat.stream_keys (channel_id, routing_key, version, stream_offset, message_id, origin_id, copied)
    select w.channel_id, w.routing_key, w.version, w.stream_offset, w.message_id, w.origin_id, w.copied from wrong w where not w.surplus
    on conflict (channel_id, routing_key, version) do update
        set stream_offset = excluded.stream_offset, message_id = excluded.message_id, origin_id = excluded.origin_id, copied = excluded.copied
$$;
