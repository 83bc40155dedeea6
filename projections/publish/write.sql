-- The write path for one channel. A change here may need one in write_shared.sql, which stores the common publishes to many
-- channels by itself. This file defines how a message enters its channel: publishes of brokers and SQL callers, copies
-- along links, and messages that are dead-lettered to another channel, redriven or republished.
--
-- Starting a statement costs as much as writing several messages, and PostgreSQL initializes every
-- expression again in each transaction. So each feature has its own statements behind a condition, and
-- rare features share a condition.

-- Appends messages to one channel, copies them along its links, and projects them into the queues. Each array has one
-- element per message, or is null if no message uses it. leat.written describes the result.
--
-- With wait, the function waits for locks. Otherwise a message gets the status busy if another transaction has locked
-- its channel or key. Streams and queues with a limit are locked all the time, so it waits up to timeout_ms for those.
--
-- A broker passes the routes that it has computed, sorted by channel and message, with their version in
-- leat.route_versions. If that version is missing or stale, the routes are computed here. If an exchange sends every
-- message to the same channel with its key unchanged, the broker passes only single_target. Routes without a version are
-- taken as they are, so an empty array of channels keeps the messages from following links.
--
-- A broker may also name a waiting consumer, for direct delivery (leat_core.deliver_parcel).
create function leat_core.write_messages(
    channel       integer,
    wait          boolean,
    routing_keys  text[],
    payloads      bytea[],                -- null: the messages are copies, see cause
    actors        text[] default null,
    headers       jsonb[] default null,   -- for copies: overrides of the origin's headers
    content_types text[] default null,
    priorities    smallint[] default null,
    due_ats       timestamptz[] default null,
    expires_ats   timestamptz[] default null,
    dedup_ids     text[] default null,
    delays        interval[] default null,
    ttls          interval[] default null,
    requests      integer[] default null, -- request number; each request is atomic. Null: all form one request
    timeout_ms    integer default 0,
    version       bigint default null,
    msg_indexes   integer[] default null, -- per route: the index of its message
    channels      integer[] default null, -- per route: the target queue or stream
    keys          text[] default null,    -- per route: the routing key in the target
    cause         text default null,      -- for copies: dead_letter, redrive or republish
    source        integer default null,   -- for copies: the source channel
    parents       bigint[] default null,  -- for copies: their ids in the source channel
    origins       bigint[] default null,  -- for copies: the messages that hold the payloads
    expected      bigint[] default null,  -- the version that the message's key must have
    unchanged     jsonb[] default null,   -- versions that keys must still have; set on the first message of a request
    oversized     boolean default false,  -- a request may be larger than a queue's limit
    separately    boolean default false,  -- a full queue rejects only its own copy of a message; the result's notes field names that queue
    sole          integer default null,   -- the target of all messages, in place of the route arrays
    drained       bigint default null,    -- the message id that polls of this broker have reached; null: no consumer waits
    consumer      text default null,
    lease         interval default null,  -- null: the queue's lease
    latest_cause  bigint default null,    -- the highest causedBy id in extras; null: unknown
    extras        jsonb[] default null,   -- further data of the events: causedBy, in ascending order, and what a message corrects
    bases         text[] default null     -- with expected: the basis that the message's key must have
) returns leat.written
language plpgsql
set search_path = ''
set plan_cache_mode = force_generic_plan -- replanning would cost more than running the function
-- Queue tables swing between empty and full, so the plan must not depend on their statistics.
set enable_seqscan = off
set enable_bitmapscan = off as $$
#variable_conflict use_variable
declare
    -- The parameters sole and drained keep their old names, because brokers of earlier releases pass them by name.
    -- Their calls must get as far as leat_core.fence, which raises a retryable error.
    single_target alias for sole;
    claimed_upto  alias for drained;

    size        integer := cardinality(routing_keys);
    w           leat.written;
    step        record;
    views_lost  boolean;             -- the queue views are lost or being rebuilt
    entry       leat.channels;
    target      leat.channels;       -- the single target, or else the channel published to
    r           leat.routing;        -- the routes; unset if all messages go to one target that needs no locks
    ids         bigint[];            -- a duplicate has the id of its original
    drawn       bigint[];            -- with dedup ids: the ids as they were drawn
    foreign_    boolean;             -- a message has causes in another log
    claimants   integer[];           -- the claims of dedup ids that outlast the window (leat_core.claim_lasting)
    digests     uuid[];
    altered     integer[];           -- the late duplicates whose content differs from their original's
    lapsed      bigint[];            -- the earlier messages whose lasting ids are free again
    statuses    leat.write_status[]; -- null: all messages are stored
    offsets     bigint[];
    data        jsonb[];
    arrival_ids bigint[];            -- the id of each message or copy in its destination channel
    one_parcel  boolean;             -- all messages go only to the target channel, as a single batch
    parcels     leat.parcel[];
    tight       integer[];           -- the queues whose limit the write may reach
    bounced     jsonb;               -- by queue id: messages that the full queue rejected, to be dead-lettered
    now_        timestamptz;
    done        text;
begin
    -- Only a recall may mark a message, so drop the mark from headers that a consumer has forwarded. A correction keeps it.
    -- The same goes for the headers about a call to an outbox.
    if headers is not null and cause is null then
        for n in 1 .. size loop
            if headers[n] ? 'leat-recall' or headers[n] ? 'leat-foreign-causes'
                or (extras[n] ? 'calledAt') is not true and headers[n] ?| '{leat-outbox-time,leat-outbox-client}'
            then
                foreign_ := foreign_ or headers[n] ? 'leat-foreign-causes';
                if (extras[n] ? 'corrects') is not true then
                    headers[n] := nullif(headers[n] - 'leat-recall'
                        - case when extras[n] ? 'calledAt' then '{}' else '{leat-outbox-time,leat-outbox-client}' end::text[], '{}');
                end if;
            end if;
        end loop;
    end if;

    -- 1. Find the channel. The lock keeps it, and every channel that its links reach, from being deleted.
    -- The next statement sees any deletion that the lock has waited for.
    if not (case
        when wait then pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), channel)::text = ''
        else pg_try_advisory_xact_lock_shared(leat_core.lock_class('channel'), channel)
        end)
    then
        w.statuses := leat_core.statuses(size, 'busy');
        return w;
    end if;
    if single_target is null then -- fetching a whole row is cheaper than fetching its columns
        select c as entry, c as target into step from leat.channels c
        where c.id = channel and c.deleted_at is null and exists (select from leat.views_alive v where v.low_until is null);
    else
        select c as entry, (
            select t from leat.channels t
            where t.id = single_target and exists (select from leat.route_versions v where v.channel_id = channel and v.version = version)) as target
        into step from leat.channels c
        where c.id = channel and c.deleted_at is null and exists (select from leat.views_alive v where v.low_until is null);
    end if;
    if found then
        entry := step.entry;
        target := step.target;
    else
        select c.* into entry from leat.channels c where c.id = channel and c.deleted_at is null;
        if not found then
            w.statuses := leat_core.statuses(size, 'no_channel');
            return w;
        end if;
        views_lost := leat_core.check_views(publishing => cause is null);
    end if;

    -- 2. Route and lock. Ids are drawn afterwards, so they follow the commit order within a key or stream. A single
    -- standard queue without a limit needs neither a list of destinations nor locks.
    if (target.mode = 'standard' and target.limit_messages + target.limit_bytes = 0
        and (single_target is not null or not entry.linked and version is null)) is not true
    then
        r := leat_core.find_arrivals(entry, routing_keys, headers, origins, version, single_target, target, msg_indexes, channels, keys);
        single_target := null;
        target := entry;
        if coalesce(r.fifos, r.streams, r.limited) is not null then
            statuses := leat_core.hold_keys(size, r.msg_indexes, r.channels, r.keys, r.fifos, r.streams || case when cause is null then r.limited end,
                wait, timeout_ms);
        end if;
    elsif single_target is not null then
        r.linked := array[single_target];
        r.names := array[target.name];
    end if;
    if current_setting('transaction_isolation') <> 'read committed' then
        perform leat_core.check_snapshot(channel || r.channels);
    end if;
    done := leat_core.fence();
    now_ := clock_timestamp();
    for n in 1 .. case when cause is null then size else 0 end loop
        ids[n] := nextval('leat.position_seq');
    end loop;

    -- 3. Admit: check causes, producers, dedup ids, queue limits and expected versions.
    if cause is null and (num_nonnulls(dedup_ids, r.limited, r.versioned, expected, unchanged, extras) > 0 or entry.producers <> '{}') then
        if extras is not null and (latest_cause < ids[1]) is not true then
            statuses := leat_core.check_causes(extras, ids, statuses);
        end if;
        if entry.producers <> '{}' then -- before dedup, so that a refused producer cannot use up an id
            statuses := leat_core.check_producers(entry.producers, size, actors, statuses);
        end if;
        if dedup_ids is not null then
            drawn := ids;
            if entry.versioned or extras is not null or foreign_ or entry.erased_until > now_ then
                if (entry.versioned or extras is not null or foreign_) and leat_core.any_id_is_chosen(dedup_ids) then
                    step := leat_core.claim_lasting(array[channel], '{1}', array[entry.versioned], dedup_ids, routing_keys, headers, statuses, extras);
                    extras := step.extras;
                    claimants := step.claimants;
                    digests := step.digests;
                    if step.contested then
                        step := leat_core.find_lasting(channel, now_, claimants, step.scopes, digests, dedup_ids, routing_keys, payloads, content_types,
                            headers, ids, statuses);
                        ids := step.ids;
                        statuses := step.statuses;
                        altered := step.altered;
                        lapsed := step.lapsed;
                    end if;
                end if;
                if entry.erased_until > now_ then
                    dedup_ids := leat_core.mask_dedup(channel, now_, dedup_ids);
                end if;
            end if;
            if single_target is null and entry.kind = 'exchange' then
                step := leat_core.deduplicate_routed(entry, now_, wait, dedup_ids, routing_keys, payloads, content_types, headers, r, ids, statuses, extras);
                extras := step.extras;
            else
                step := leat_core.deduplicate(entry, now_, wait, dedup_ids, routing_keys, payloads, content_types, headers,
                    case
                        when single_target is not null then array_fill(leat_core.dedup_result(target.name), array[size])
                        when r.names is not null then leat_core.dedup_results(size, r.targets, channel, r.msg_indexes, r.channels) end,
                    ids, statuses);
            end if;
            ids := step.ids;
            statuses := step.statuses;
        end if;
        if r.limited is not null then
            if wait and views_lost then -- raise an error, because a caller that waits for locks cannot retry a busy status
                perform leat_core.need_views();
                views_lost := false;
            end if;
            step := leat_core.check_limits(r.targets, views_lost is not true, wait, oversized, separately, channel, r.msg_indexes, r.channels, r.keys,
                requests, payloads, leat_core.refuse_requests(requests, drawn, ids, statuses));
            statuses := step.statuses;
            tight := step.tight;
            if step.refusers is not null then
                w.notes := step.refusers;
                r.msg_indexes := step.msg_indexes;
                r.channels := step.channels;
                r.keys := step.keys;
                bounced := step.bounced;
            end if;
        end if;
        if entry.versioned or expected is not null or unchanged is not null then -- checked last, because a later rejection would leave a gap in the versions
            step := leat_core.take_versions(entry, routing_keys, ids, requests, expected, unchanged,
                leat_core.refuse_requests(requests, drawn, ids, statuses), w.notes, bases);
            statuses := step.statuses;
            w.notes := step.notes;
            w.versions := step.versions;
            w.delivered_at := now_; -- as with direct delivery, the time of the publish
        end if;
    end if;

    -- 4. Pack into parcels (batches with the same channel, priority, due time and expiry). New messages that share
    -- their attributes and go to one queue already form a single parcel.
    one_parcel := cause is null and statuses is null and size <= 1000 and case
        when single_target is null then r.names is null and entry.kind = 'queue'
        else actors is null or (actors[1] = all (actors)) is true end; -- one message.copied event can cover the batch only if all actors are the same
    if one_parcel and single_target is null then
        parcels := array[leat_core.parcel(channel, target.mode, target.key_concurrency, routing_keys, ids)];
    elsif one_parcel then
        for n in 1 .. size loop
            arrival_ids[n] := nextval('leat.position_seq');
        end loop;
        parcels := array[leat_core.parcel(single_target, 'standard', target.key_concurrency, routing_keys, arrival_ids, ids, null, actors[1])];
    end if;
    if num_nonnulls(priorities, due_ats, expires_ats, delays, ttls) > 0 or target.message_ttl > '0' then
        for n in 1 .. case when coalesce(delays, ttls) is null then 0 else size end loop
            due_ats[n] := coalesce(due_ats[n], now_ + delays[n]);
            expires_ats[n] := coalesce(expires_ats[n], now_ + ttls[n]);
        end loop;
        if one_parcel then
            parcels := leat_core.schedule_parcel(now_, target, parcels[1], priorities, due_ats, expires_ats);
            one_parcel := parcels is not null;
        end if;
    end if;
    if not one_parcel then
        if r.targets is null then
            r.msg_indexes := leat_core.series(size);
            r.channels := array_fill(target.id, array[size]);
            r.keys := routing_keys;
            r.targets := array[target];
            single_target := null;
        end if;
        if statuses is not null then
            statuses := leat_core.refuse_requests(requests, drawn, ids, statuses);
            if drawn is not null and 'duplicate' < any (statuses) then
                done := leat_core.release_dedup_ids(channel, dedup_ids, drawn, statuses);
            end if;
            select array_agg(a.n), array_agg(a.channel), array_agg(a.key) into r.msg_indexes, r.channels, r.keys
            from unnest(r.msg_indexes, r.channels, r.keys) a (n, channel, key)
            where statuses[a.n] = 'stored';
        end if;
        if entry.kind = 'stream' and cause is null then
            offsets := leat_core.take_offsets(channel, payloads, statuses);
            if entry.versioned then
                data := leat_core.index_messages(array[channel], '{1}', routing_keys, w.versions, offsets, ids, dedup_ids);
            end if;
        end if;
        arrival_ids := null;
        if r.msg_indexes is not null and (offsets is null or r.names is not null) then
            step := leat_core.pack(now_, r.targets, case when cause is null then channel end, r.msg_indexes, r.channels, r.keys, coalesce(origins, ids),
                parents, actors, case when cause is not null then headers end, priorities, due_ats, expires_ats, payloads);
            parcels := step.parcels;
            arrival_ids := step.ids;
        end if;
    end if;

    -- 5. Append the events to the log.
    if entry.message_ttl > '0' or entry.max_priority < any (priorities)
        or entry.amqp is not null and leat_core.expiry_cutoff(now_) > any (expires_ats)
    then
        step := leat_core.apply_policy(now_, entry, size, ids, parcels, priorities, dedup_ids, due_ats, expires_ats, data);
        expires_ats := step.expires_ats;
        data := step.data;
    end if;
    if extras is not null then
        data := case when data is null and dedup_ids is null then extras else leat_core.add_extras(size, extras, dedup_ids, data) end;
    end if;
    if coalesce(ids[1], arrival_ids[1]) % 65536 + size + coalesce(cardinality(arrival_ids), 0) >= 65536 then
        perform leat_core.make_partitions(ahead => 2); -- brokers create partitions further ahead, but none may be running
    end if;
    insert into leat.events (position, at, kind, channel_id, stream_offset, routing_key, payload, content_type, headers,
        priority, due_at, expires_at, actor, data)
    select ids[n], now_, 'message.published', channel, offsets[n], routing_keys[n], payloads[n], nullif(content_types[n], 'application/json'),
        nullif(headers[n], '{}'), nullif(priorities[n], 0), due_ats[n], expires_ats[n], actors[n],
        coalesce(data[n], jsonb_set('{}', '{dedupId}', to_jsonb(dedup_ids[n])))
    from generate_subscripts(ids, 1) n
    where coalesce(statuses[n], 'stored') = 'stored';
    if parcels is not null and (cause is not null or r.names is not null) then
        done := leat_core.log_copies(now_, coalesce(cause, 'link'), coalesce(source, channel), parcels, r.versioned);
    end if;

    -- 6. Project: deliver directly to a waiting consumer, or else add the messages to the queues.
    if claimed_upto is not null and one_parcel and tight is null and views_lost is not true then
        lease := leat_core.lease_of(target, lease);
        w.delivery := leat_core.deliver_parcel(now_, target, parcels[1], consumer, now_ + lease, claimed_upto);
    end if;
    if w.delivery is not null then
        w.delivered_at := now_;
        w.lease_until := now_ + lease;
        w.priority := parcels[1].priority;
        w.headers := headers::text[];
    elsif r.targets is null then
        done := leat_core.place_standard(now_, parcels, true);
    elsif parcels is not null then
        if r.fifos is not null then
            w.dead := leat_core.place_fifo(now_, parcels, r.fifos, coalesce(arrival_ids, ids), views_lost is not true, wait);
        end if;
        if coalesce(cardinality(r.fifos || r.streams), 0) < cardinality(r.targets) then
            done := leat_core.place_standard(now_, parcels, views_lost is not true);
        end if;
        if r.limited is not null then
            done := leat_core.grow_queues(now_, r.targets, case when cause is null then tight else r.limited end, r.msg_indexes, r.channels, w.dead,
                payloads, origins, coalesce(arrival_ids, ids), cause, bounced);
        end if;
    end if;
    -- Brokers send the wake-ups for their own publishes. They either do not wait for locks, or say so.
    if (wait and current_setting('leat.broker_wakes', true) is distinct from 'on' or cause is not null) and (r.targets is null or r.msg_indexes is not null) then
        if exists (select from leat.listeners) then
            done := leat_core.wake(coalesce(r.channels, array[target.id]));
        end if;
    end if;

    -- 7. Report the result.
    w.ids := ids;
    if r.names is not null then
        w.target_ids := r.linked;
        w.names := r.names;
        w.copies := case when single_target is not null then arrival_ids end;
    end if;
    if r.targets is not null then
        w.statuses := statuses;
        w.offsets := offsets;
        w.msg_indexes := r.msg_indexes;
        w.channels := r.channels;
        w.stale := r.stale;
        if dedup_ids is not null and (w.dead is not null or 'duplicate' = any (statuses)) then
            w := leat_core.answer_duplicates(w, channel, r.targets, dedup_ids, altered);
        end if;
    end if;
    if digests is not null then
        if num_nonnulls(statuses, lapsed, r.names, w.dead) > 0 or entry.kind = 'exchange' then
            done := leat_core.settle_lasting(channel, claimants, digests, lapsed, dedup_ids, extras, ids, statuses);
        else
            done := leat_core.store_lasting(claimants, digests, ids, null);
        end if;
    end if;
    return w;
end
$$;

-- Writes copies of messages that share their source and their channel. Returns a row for each copy that reaches a
-- channel, and one for each message that was not stored. Unless targets is null, links lead only to those channels.
create function leat_core.write_copies(messages leat.arrival[], cause text, wait boolean, timeout_ms integer default 0, targets integer[] default null)
returns table (n integer, status leat.write_status, dead boolean)
language plpgsql set search_path = '' as $$
declare
    w           leat.written;
    msg_indexes integer[];
    channels    integer[];
    keys        text[];
begin
    if targets is not null then
        select r.* into msg_indexes, channels, keys from leat_core.route_copies(messages, targets) r;
    end if;
    w := (
        select leat_core.write_messages(messages[1].channel_id, wait, array_agg(m.routing_key), null, array_agg(m.actor), array_agg(m.headers),
            priorities => array_agg(m.priority), expires_ats => array_agg(m.expires_at), requests => array_agg(m.request), timeout_ms => timeout_ms,
            cause => cause, source => messages[1].source_id, parents => array_agg(m.parent_id), origins => array_agg(m.origin_id),
            msg_indexes => msg_indexes, channels => channels, keys => keys)
        from unnest(messages) m
        having count(*) > 0);
    return query
    select a.n, 'stored'::leat.write_status, a.dead is true from unnest(w.msg_indexes, w.dead) a (n, dead)
    union all
    select s.n::integer, s.status, false from unnest(w.statuses) with ordinality s (status, n) where s.status <> 'stored';
end
$$;
