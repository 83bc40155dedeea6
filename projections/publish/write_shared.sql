-- The shared write stores common messages in many channels, with statements that cover all of them. It changes only the cost:
-- leat_core.write_messages defines the result, and gets every group of messages that needs a decision.

-- Reports whether a channel allows shared writes. TestChannelColumnsAreClassified says what each column means for them.
-- The planner inlines this function.
create function leat_core.shares_writes(c leat.channels) returns boolean
language sql stable as $$
    select c.deleted_at is null and c.mode in ('standard', 'stream') and not c.linked and (c.erased_until > now()) is not true
        and (c.amqp is not null and leat_core.expiry(now(), null, null, c.message_ttl) < leat_core.expiry_cutoff(now())) is not true
$$;

-- Does for each group of messages what a broker's call of leat_core.write_messages does, and returns the results in order.
-- The channels are ascending and distinct. Most parameters are those of that function.
create function leat_core.write_shared(
    streams       boolean, -- see serial
    timeout_ms    integer,
    latest_cause  bigint,
    -- One element for each group:
    channels      integer[],
    starts        integer[], -- the index of its first message; one more element marks the end of the last group
    oversized     boolean[],
    separately    boolean[],
    claimed_upto  bigint[],
    consumers     text[],
    leases        interval[],
    -- One element for each message:
    requests      integer[],
    routing_keys  text[],
    payloads      bytea[],
    actors        text[],
    headers       jsonb[],
    content_types text[],
    dedup_ids     text[],
    extras        jsonb[],
    expected      bigint[] default null,
    unchanged     jsonb[] default null,
    bases         text[] default null
) returns setof leat.written
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off as $$ -- no further settings: leat_core.write_messages would inherit them, and keep those plans
#variable_conflict use_variable
declare
    -- Whether to take the channels' append locks, which streams and queues with a limit need. The parameter keeps its old name,
    -- because brokers of earlier releases pass it by name, and have to get as far as leat_core.fence.
    serial alias for streams;

    locks       record := leat_core.lock_groups(channels, serial, timeout_ms);
    done        text := leat_core.fence();
    now_        timestamptz := clock_timestamp();
    admitted    record := leat_core.admit_groups(now_, channels[:locks.reached], serial, locks.busy, starts, latest_cause, claimed_upto, leases,
        routing_keys, payloads, actors, headers, expected, unchanged);
    parcels     leat.parcel[] := admitted.parcels; -- for each group
    ids         bigint[] := admitted.ids;          -- for each message; null: its group is handed over
    lease_ends  timestamptz[] := admitted.lease_ends;
    expiries    timestamptz[] := admitted.expiries;
    handed_over integer[] := admitted.handed_over; -- the groups that have drawn ids, but need a decision
    deliveries  bigint[];
    offsets     bigint[];
    versions    bigint[];
    data        jsonb[];
    further     jsonb[] := extras;                 -- with the scopes of lasting dedup ids
    claimants   integer[];
    digests     uuid[];
    queue       integer;
    g           integer;
    step        record;
    w           leat.written;
begin
    if ids is not null then
        if admitted.limited is not null then
            step := leat_core.find_tight(admitted.limited, admitted.more_messages, admitted.more_bytes);
            foreach queue in array coalesce(step.tight, '{}') loop
                handed_over := handed_over || width_bucket(queue, channels);
            end loop;
        end if;
        if admitted.versioned is not null then
            step := leat_core.take_group_versions(admitted.versioned, starts, requests, routing_keys, expected, unchanged, bases, ids);
            versions := step.versions;
            ids := step.ids;
        end if;
        if dedup_ids is not null then
            if (extras is not null or admitted.versioned is not null or admitted.has_foreign) and leat_core.any_id_is_chosen(dedup_ids) then
                step := leat_core.claim_groups(channels, starts, admitted.versioned, dedup_ids, routing_keys, headers, ids, extras, handed_over);
                claimants := step.claimants;
                digests := step.digests;
                further := step.extras;
                handed_over := step.handed_over;
            end if;
            handed_over := leat_core.deduplicate_groups(channels, starts, admitted.dedup_ends, dedup_ids, parcels, ids, handed_over);
        end if;
        foreach g in array coalesce(handed_over, '{}') loop
            parcels[g] := null;
            for n in starts[g] .. starts[g + 1] - 1 loop
                ids[n] := null;
            end loop;
        end loop;
        if admitted.streams is not null then
            offsets := leat_core.take_group_offsets(admitted.streams, starts, ids, payloads);
        end if;
        if versions is not null then
            data := leat_core.index_messages(channels, starts, routing_keys, versions, offsets, ids, dedup_ids);
        end if;
        if further is not null then
            data := leat_core.add_extras(cardinality(ids), further, dedup_ids, data);
            if digests is not null then
                done := leat_core.store_lasting(claimants, digests, ids, null);
            end if;
        end if;
        insert into leat.events (position, at, kind, channel_id, stream_offset, routing_key, payload, content_type, headers, expires_at, actor, data)
        select ids[n], now_, 'message.published', channels[width_bucket(n, starts)], offsets[n], routing_keys[n], payloads[n],
            nullif(content_types[n], 'application/json'), nullif(headers[n], '{}'), expiries[width_bucket(n, starts)], actors[n],
            coalesce(data[n], jsonb_set('{}', '{dedupId}', to_jsonb(dedup_ids[n])))
        from generate_subscripts(ids, 1) n
        where ids[n] is not null;
        if admitted.has_queues then
            deliveries := leat_core.place_groups(now_, channels, parcels, consumers, lease_ends, claimed_upto);
        end if;
        if admitted.limited is not null then
            done := leat_core.grow_groups(admitted.limited, admitted.more_messages, admitted.more_bytes, channels, handed_over, deliveries);
        end if;
    end if;

    for g in 1 .. cardinality(channels) loop
        if ids[starts[g]] is null then
            -- A slice would copy the whole array for each group. A busy group has waited for its lock already.
            w := (
                select leat_core.write_messages(channels[g], false, array_agg(routing_keys[n]), array_agg(payloads[n]), array_agg(actors[n]),
                    array_agg(headers[n]), array_agg(content_types[n]), dedup_ids => array_agg(dedup_ids[n]) filter (where dedup_ids is not null),
                    requests => array_agg(requests[n]), extras => array_agg(extras[n]) filter (where extras is not null),
                    expected => case when count(expected[n]) > 0 then array_agg(expected[n]) end,
                    unchanged => case when count(unchanged[n]) > 0 then array_agg(unchanged[n]) end,
                    bases => case when count(bases[n]) > 0 then array_agg(bases[n]) end,
                    timeout_ms => case when g = any (locks.busy) then 0 else timeout_ms end, oversized => oversized[g], separately => separately[g],
                    drained => claimed_upto[g], consumer => consumers[g], lease => leases[g])
                from generate_series(starts[g], starts[g + 1] - 1) n);
            if g = admitted.unqualified then
                w.stale := true; -- makes the broker read the channel again
            end if;
        else
            w := null;
            w.ids := (parcels[g]).ids;
            if offsets[starts[g]] is not null then
                w.offsets := leat_core.elements(offsets, starts[g], starts[g + 1] - 1);
                if versions[starts[g]] is not null then
                    w.versions := leat_core.elements(versions, starts[g], starts[g + 1] - 1);
                    w.delivered_at := now_;
                end if;
            elsif deliveries[g] is not null then
                w.delivery := deliveries[g];
                w.delivered_at := now_;
                w.lease_until := lease_ends[g];
                w.headers := leat_core.elements(headers, starts[g], starts[g + 1] - 1)::text[];
            end if;
        end if;
        return next w;
    end loop;
end
$$;

-- Returns whole[low:high], at a cost that does not grow with the whole array.
create function leat_core.elements(whole anyarray, low integer, high integer, out part anyarray)
language plpgsql immutable strict as $$
begin
    for n in low .. high loop
        part[n - low + 1] := whole[n];
    end loop;
end
$$;

-- Takes the locks of leat_core.write_messages for one channel after another. It stops at a channel that is being deleted, and
-- reached counts the groups before it. busy lists those whose append lock another transaction holds.
create function leat_core.lock_groups(channels integer[], serial boolean, timeout_ms integer, out reached integer, out busy integer[])
language plpgsql as $$ -- runs under its callers' settings
declare
    room boolean := case when serial then leat_core.room_for_locks(cardinality(channels)) end;
begin
    reached := 0;
    for g in 1 .. cardinality(channels) loop
        exit when not pg_try_advisory_xact_lock_shared(leat_core.lock_class('channel'), channels[g]);
        reached := g;
        continue when not serial or room and leat_core.try_append_lock(leat_core.append_lock(channels[g], ''), true);
        if 'busy' = any (leat_core.hold_keys(1, '{1}', array[channels[g]], null, null, array[channels[g]], false, timeout_ms)) then
            busy := busy || g;
        end if;
    end loop;
end
$$;

-- Draws the ids of the groups, whose channels the caller has locked, and makes a parcel of each. It stops at the first channel
-- that does not qualify. Leaving out only that one would take its locks after those of later channels. A group that is handed
-- over because of its messages needs no further locks but those of its dedup ids, which leat_core.deduplicate_groups takes in order.
create function leat_core.admit_groups(
    now_ timestamptz, channels integer[], serial boolean, busy integer[], starts integer[], latest_cause bigint, claimed_upto bigint[],
    leases interval[], routing_keys text[], payloads bytea[], actors text[], headers jsonb[], expected bigint[], unchanged jsonb[],
    out ids           bigint[],
    -- By group:
    out parcels       leat.parcel[],
    out dedup_ends    timestamptz[],
    out expiries      timestamptz[],   -- only for the queues with a TTL
    out lease_ends    timestamptz[],   -- only for the groups that can be delivered directly
    out streams       integer[],       -- only for the groups of streams
    out versioned     leat.channels[], -- only for the groups of versioned streams
    -- One element for each queue with a limit:
    out limited       leat.channels[],
    out more_messages bigint[],
    out more_bytes    bigint[],

    out has_queues    boolean,
    out has_foreign   boolean,         -- a message has causes in another log
    out handed_over   integer[],
    out unqualified   integer          -- the group at which it has stopped, if that was because of its channel
)
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    drawn_before bigint := pg_sequence_last_value('leat.position_seq');
    entry        leat.channels;
    g            integer := 0;
    own_ids      bigint[];
    own_keys     text[];
    own_bytes    bigint;
    is_common    boolean;
    parcel       leat.parcel;
begin
    if (latest_cause <= drawn_before) is not true or current_setting('transaction_isolation') <> 'read committed' then
        return;
    end if;
    ids := array_fill(null::bigint, array[cardinality(routing_keys)]);
    parcels := array_fill(null::leat.parcel, array[cardinality(channels)]);
    for entry in
        select c.* from leat.channels c
        where c.id = any (channels) and exists (select from leat.views_alive v where v.low_until is null)
        order by c.id
    loop
        g := g + 1;
        if entry.id <> channels[g] or not leat_core.shares_writes(entry)
            or not serial and (entry.mode = 'stream' or entry.limit_messages + entry.limit_bytes > 0)
        then
            unqualified := g;
            exit;
        end if;
        continue when g = any (busy);
        own_ids := '{}';
        own_keys := '{}';
        own_bytes := 0;
        is_common := true;
        for n in starts[g] .. starts[g + 1] - 1 loop
            if headers[n] ?| '{leat-recall,leat-outbox-time,leat-outbox-client}' or not entry.versioned and num_nonnulls(expected[n], unchanged[n]) > 0
                or not leat_core.is_producer(entry.producers, actors[n])
            then
                is_common := false;
            elsif headers[n] ? 'leat-foreign-causes' then
                has_foreign := true;
            end if;
            ids[n] := nextval('leat.position_seq');
            own_ids := own_ids || ids[n];
            own_keys := own_keys || routing_keys[n];
            if entry.limit_bytes > 0 then
                own_bytes := own_bytes + octet_length(payloads[n]);
            end if;
        end loop;
        parcel := leat_core.parcel(entry.id, entry.mode, entry.key_concurrency, own_keys, own_ids);
        if entry.message_ttl > '0' then
            expiries[g] := leat_core.expiry(now_, null, null, entry.message_ttl);
            parcel.expires_at := expiries[g];
        end if;
        parcels[g] := parcel;
        dedup_ends[g] := now_ + entry.dedup_window;
        if not is_common then
            handed_over := handed_over || g;
        elsif entry.mode = 'stream' then
            streams[g] := entry.id;
            if entry.versioned then
                versioned[g] := entry;
            end if;
        else
            has_queues := true;
            if claimed_upto[g] is not null and leat_core.is_deliverable(now_, entry, parcel) then
                lease_ends[g] := now_ + leat_core.lease_of(entry, leases[g]);
            end if;
            if entry.limit_messages + entry.limit_bytes > 0 then
                limited := limited || entry;
                more_messages := more_messages || cardinality(own_ids)::bigint;
                more_bytes := more_bytes || own_bytes;
            end if;
        end if;
    end loop;
    if drawn_before / 65536 < (own_ids[cardinality(own_ids)] + g) / 65536 then
        perform leat_core.make_partitions(ahead => 2);
    end if;
end
$$;

-- Calls leat_core.take_versions for each versioned stream, and returns the version of each message. If that refuses a request,
-- it removes the whole group from ids. Its dedup ids are then taken last, but the stream's lock keeps others from holding them.
create function leat_core.take_group_versions(
    versioned leat.channels[], starts integer[], requests integer[], routing_keys text[], expected bigint[], unchanged jsonb[], bases text[],
    inout ids bigint[], out versions bigint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    entry leat.channels;
    low   integer;
    high  integer;
    taken record;
begin
    for g in array_lower(versioned, 1) .. array_upper(versioned, 1) loop
        entry := versioned[g];
        continue when entry.id is null;
        low := starts[g];
        high := starts[g + 1] - 1;
        taken := leat_core.take_versions(entry, leat_core.elements(routing_keys, low, high), leat_core.elements(ids, low, high),
            leat_core.elements(requests, low, high), leat_core.elements(expected, low, high), leat_core.elements(unchanged, low, high),
            null, null, leat_core.elements(bases, low, high));
        for n in low .. high loop
            if taken.statuses is null then
                versions[n] := taken.versions[n - low + 1];
            else
                ids[n] := null;
            end if;
        end loop;
    end loop;
end
$$;

-- Calls leat_core.claim_lasting for all groups. If an earlier message has made one of the claims, it hands over each group that has any.
create function leat_core.claim_groups(
    channels integer[], starts integer[], versioned leat.channels[], dedup_ids text[], keys text[], headers jsonb[], ids bigint[],
    inout extras jsonb[], inout handed_over integer[], out claimants integer[], out digests uuid[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    is_versioned boolean[];
    step         record;
begin
    for g in 1 .. cardinality(channels) loop
        is_versioned[g] := (versioned[g]).id is not null;
    end loop;
    step := leat_core.claim_lasting(channels, starts, is_versioned, dedup_ids, keys, headers, null, extras);
    extras := step.extras;
    claimants := step.claimants;
    digests := step.digests;
    if step.contested then
        handed_over := handed_over || array(select distinct width_bucket(n, starts) from unnest(claimants) n where ids[n] is not null);
    end if;
end
$$;

-- Stores the dedup ids of the groups, in the order of leat_core.dedup_rows within the order of the channels. If one is taken,
-- its whole group is handed over too. It deletes the rows of all such groups again, but other transactions still wait for them.
create function leat_core.deduplicate_groups(
    channels integer[], starts integer[], dedup_ends timestamptz[], dedup_ids text[], parcels leat.parcel[], ids bigint[], inout handed_over integer[]
)
language plpgsql as $$ -- runs under its callers' settings
#variable_conflict use_variable
declare
    done     text := set_config('lock_timeout', '100ms', true);
    clashing integer[];
    g        integer;
begin
    with wanted as materialized (
        select width_bucket(n, starts) as number, dedup_ids[n] collate "C" as dedup_id, ids[n] as id
        from generate_subscripts(ids, 1) n
        where dedup_ids[n] is not null and ids[n] is not null
        order by 1, 2, 3
    ), stored as (
        insert into leat.dedup (channel_id, dedup_id, message_id, expires_at)
        select channels[w.number], w.dedup_id, w.id, dedup_ends[w.number] from wanted w
        on conflict do nothing
        returning message_id
    )
    select array_agg(distinct w.number) into clashing from wanted w where w.id not in (select s.message_id from stored s);

    handed_over := handed_over || clashing;
    foreach g in array coalesce(handed_over, '{}') loop
        delete from leat.dedup d
        where d.channel_id = channels[g] and d.dedup_id = any (leat_core.elements(dedup_ids, starts[g], starts[g + 1] - 1))
          and d.message_id = any ((parcels[g]).ids);
    end loop;
end
$$;

-- Does what leat_core.take_offsets does, for each group that has a stream and ids, and returns the offset of each message.
create function leat_core.take_group_offsets(streams integer[], starts integer[], ids bigint[], payloads bytea[], out offsets bigint[])
language plpgsql
set enable_hashjoin = off
set enable_mergejoin = off as $$ -- leat_core.write_shared provides the other planner settings
declare
    moved record;
    head  bigint;
begin
    for moved in
        with groups as materialized (
            select streams[width_bucket(n, starts)] as stream, min(n) as low, count(*)::integer as messages, sum(octet_length(payloads[n])) as bytes
            from generate_subscripts(ids, 1) n
            where ids[n] is not null and streams[width_bucket(n, starts)] is not null
            group by 1
        ), heads as (
            update leat.stream_heads h
            set next_offset = h.next_offset + g.messages, bytes = h.bytes + g.bytes
            from groups g
            cross join lateral (select s.ctid as tid from leat.stream_heads s where s.channel_id = g.stream order by s.next_offset desc limit 1) s
            where h.ctid = s.tid and not h.closed
            returning g.*, h.next_offset - g.messages as head
        )
        select * from heads
        union all
        select g.*, null from groups g where g.stream not in (select h.stream from heads h)
    loop
        -- The update misses a stream that is closed, or whose row has just been replaced.
        head := coalesce(moved.head, leat_core.take_offset(moved.stream, moved.messages, moved.bytes));
        for i in 0 .. moved.messages - 1 loop
            offsets[moved.low + i] := head + i;
        end loop;
    end loop;
end
$$;

-- Does what leat_core.deliver_parcel does for the parcels that have a lease end, and adds all others to their queues. Returns
-- the delivery of each group that has one.
create function leat_core.place_groups(
    now_ timestamptz, queues integer[], parcels leat.parcel[], consumers text[], lease_ends timestamptz[], claimed_upto bigint[],
    out delivery_ids bigint[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    g        integer;
    drawn    bigint;
    unplaced integer := cardinality(parcels);
    done     text;
begin
    if lease_ends is not null then
        for g, drawn in
            with runs as (
                insert into leat.queue_runs (channel_id, fifo, first_id, state, rank, routing_key, keys, expires_at, ids, delivery, deliveries, due_at, owner)
                select p.channel_id, false, p.ids[1], $IN_FLIGHT, 9, p.routing_key, case when p.routing_key is null then p.keys end, p.expires_at, p.ids,
                    nextval('leat.position_seq'), 1, lease_ends[p.ordinality], consumers[p.ordinality]
                from unnest(parcels) with ordinality p
                where p.ids is not null and lease_ends[p.ordinality] is not null
                  and (select r.id from leat_core.first_ready_after(p.channel_id, claimed_upto[p.ordinality]) r) is null
                returning channel_id, owner, delivery, due_at, ids
            )
            insert into leat.events (position, at, kind, channel_id, actor, delivery, due_at, message_ids)
            select r.delivery, now_, 'message.delivered', r.channel_id, r.owner, r.delivery, r.due_at, r.ids from runs r
            returning width_bucket(channel_id, queues), delivery
        loop
            delivery_ids[g] := drawn;
            parcels[g] := null;
            unplaced := unplaced - 1;
        end loop;
    end if;
    if unplaced > 0 then
        done := leat_core.place_standard(now_, parcels, true);
    end if;
end
$$;

-- Adds the groups that wait in a queue with a limit to its size. The first three arrays have an element for each such queue.
create function leat_core.grow_groups(
    limited leat.channels[], messages bigint[], bytes bigint[], channels integer[], handed_over integer[], deliveries bigint[]
) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    g    integer;
    done text;
begin
    for n in 1 .. cardinality(limited) loop
        g := width_bucket((limited[n]).id, channels);
        if g = any (handed_over) or deliveries[g] is not null then
            messages[n] := 0;
        end if;
    end loop;
    if 0 < any (messages) then
        done := leat_core.add_sizes(limited, messages, bytes);
    end if;
end
$$;
