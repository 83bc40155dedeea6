-- Idempotent publishing within the dedup window; dedup_lasting.sql has the ids that outlast it. These helpers of
-- leat_core.write_messages inherit its search path and planner settings.

-- Stores the dedup ids of new messages. If two transactions store the same id at once, the unique
-- index makes one wait, and its message is the duplicate. A duplicate gets the id of the first
-- message, and is a dedup_conflict if their contents differ.
create function leat_core.deduplicate(
    entry leat.channels, now_ timestamptz, wait boolean, dedup_ids text[], keys text[], payloads bytea[], content_types text[],
    headers jsonb[], answers jsonb[], inout ids bigint[], inout statuses leat.write_status[]
)
language plpgsql as $$
#variable_conflict use_variable
declare
    until  timestamptz := now_ + entry.dedup_window; -- inside the statements, it would be computed for each row
    stored integer;
    done   text;
begin
    if not wait then
        done := set_config('lock_timeout', '100ms', true);
    end if;
    if cardinality(ids) = 1 and statuses is null and dedup_ids[1] is not null then -- a single id needs no sorting
        insert into leat.dedup (channel_id, dedup_id, message_id, expires_at, answer)
        values (entry.id, dedup_ids[1], ids[1], until, answers[1])
        on conflict do nothing;
        if found then
            return;
        end if;
    elsif not wait and cardinality(ids) >= 8 then
        -- Try a plain insert first: "on conflict" searches the index twice, and duplicates are rare. This needs a
        -- subtransaction, so it is not done in a caller's own transaction.
        begin
            insert into leat.dedup (channel_id, dedup_id, message_id, expires_at, answer)
            select * from leat_core.dedup_rows(entry.id, dedup_ids, ids, until, answers, statuses);
            return;
        exception
            when unique_violation then null;
        end;
    end if;
    loop
        insert into leat.dedup (channel_id, dedup_id, message_id, expires_at, answer)
        select * from leat_core.dedup_rows(entry.id, dedup_ids, ids, until, answers, statuses)
        on conflict do nothing;
        get diagnostics stored = row_count;
        if stored = cardinality(array_remove(dedup_ids, null)) then
            return;
        end if;
        -- Delete the conflicting rows that have expired. Then lock those that are still valid, so that the sweeper
        -- cannot delete them.
        delete from leat.dedup d
        where d.channel_id = entry.id and d.dedup_id = any (dedup_ids) and coalesce(d.expires_at <= now_, false) and d.message_id <> all (ids);
        perform from generate_series(1, cardinality(ids)) n
        where dedup_ids[n] is not null and coalesce(statuses[n], 'stored') = 'stored'
          and not exists (select from leat.dedup d where d.channel_id = entry.id and d.dedup_id = dedup_ids[n] for key share);
        exit when not found;
    end loop;

    select array_agg(coalesce(d.message_id, ids[n]) order by n),
        array_agg(case
            when d.message_id is null then coalesce(statuses[n], 'stored')
            -- The original message is in the log or in this batch. An erased original matches any content.
            when leat_core.content(keys[n], content_types[n], headers[n], payloads[n]) <> coalesce(
                (select leat_core.content(e.routing_key, e.content_type, e.headers, e.payload) from leat_core.event(d.message_id) e),
                (select leat_core.content(keys[f], content_types[f], headers[f], payloads[f]) from array_position(ids, d.message_id) f))
            then 'dedup_conflict'
            else 'duplicate' end order by n)
    into ids, statuses
    from generate_series(1, cardinality(ids)) n
    left join lateral (
        select d.message_id from leat.dedup d
        where d.channel_id = entry.id and d.dedup_id = dedup_ids[n] and d.message_id <> ids[n] and coalesce(statuses[n], 'stored') = 'stored'
        limit 1
    ) d on true;
end
$$;

-- Does what leat_core.deduplicate does, for an exchange. A message that no link takes does not use up its dedup id, so that a retry
-- can still be stored, and its event says so for a rebuild. It is a duplicate all the same if an earlier message holds that id.
create function leat_core.deduplicate_routed(
    entry leat.channels, now_ timestamptz, wait boolean, dedup_ids text[], keys text[], payloads bytea[], content_types text[],
    headers jsonb[], r leat.routing, inout ids bigint[], inout statuses leat.write_status[], inout extras jsonb[]
)
language plpgsql as $$
#variable_conflict use_variable
declare
    answers jsonb[] := leat_core.dedup_results(cardinality(ids), r.targets, entry.id, r.msg_indexes, r.channels);
    place   integer;
    step    record;
begin
    if array_position(answers, null) is not null then
        for place in
            select u.n from unnest(array_positions(answers, null)) u (n)
            where dedup_ids[u.n] is not null and not exists (
                select from leat.dedup d
                where d.channel_id = entry.id and d.dedup_id = dedup_ids[u.n] and coalesce(d.expires_at > now_, false)
                for key share skip locked) -- keeps the sweeper away
        loop
            dedup_ids[place] := null;
            extras[place] := coalesce(extras[place], '{}') || '{"unroutable": true}';
        end loop;
        if array_remove(dedup_ids, null) = '{}' then
            return;
        end if;
    end if;
    step := leat_core.deduplicate(entry, now_, wait, dedup_ids, keys, payloads, content_types, headers, answers, ids, statuses);
    ids := step.ids;
    statuses := step.statuses;
end
$$;

-- Deletes the rows that leat_core.deduplicate has inserted for messages that are not stored after all, whatever the reason.
-- Otherwise a retry would be confirmed as the duplicate of a message that does not exist. The statuses are final. drawn has
-- the ids that the write drew, so the row of an earlier original stays.
create function leat_core.release_dedup_ids(channel integer, dedup_ids text[], drawn bigint[], statuses leat.write_status[]) returns void
language plpgsql as $$
declare
    unused bigint[] := array(select drawn[n] from generate_subscripts(drawn, 1) n where statuses[n] <> 'stored');
begin
    delete from leat.dedup d
    where d.channel_id = channel and d.dedup_id = any (dedup_ids) and (d.message_id in (select unnest(unused))) is true;
end
$$;

-- Returns the rows of leat.dedup for new messages: in the order of the dedup ids, so that two batches cannot
-- deadlock. The planner inlines this function.
create function leat_core.dedup_rows(channel integer, dedup_ids text[], ids bigint[], until timestamptz, answers jsonb[], statuses leat.write_status[])
returns table (channel_id integer, dedup_id text, message_id bigint, expires_at timestamptz, answer jsonb)
language sql immutable as $$
    select channel, dedup_ids[n] collate "C", ids[n], until, answers[n]
    from (select generate_series(1, cardinality(ids)) as n) m
    where dedup_ids[n] is not null and coalesce(statuses[n], 'stored') = 'stored'
    order by 2, 3
$$;

-- Returns the content that must match between a duplicate and its original, or null if there is no payload. It leaves
-- out distributed-tracing headers such as traceparent, foreign causes and the call to an outbox, because they may differ on every attempt.
create function leat_core.content(key text, content_type text, headers jsonb, payload bytea) returns bytea
language sql stable as $$
    select convert_to(jsonb_build_array(key, coalesce(content_type, 'application/json'), coalesce(headers, '{}') - array(
        select name from jsonb_object_keys(headers) name
        where lower(name collate "C") like any ('{traceparent, tracestate, baggage, b3, x-b3-%, uber-trace-id, uberctx-%, x-amzn-trace-id,
            ot-tracer-%, ot-baggage-%, x-cloud-trace-context, grpc-trace-bin, x-datadog-%, elastic-apm-traceparent, newrelic, sentry-trace,
            sw8, sw8-%, x-instana-%, x-dynatrace, x-honeycomb-trace, diagnostic-id, leat-foreign-causes, leat-outbox-client, leat-outbox-time}')
    ))::text, 'UTF8') || payload
$$;

-- Returns the publish result that leat.dedup stores for a message with one copy.
create function leat_core.dedup_result(target text) returns jsonb
language sql stable as $$
    select jsonb_build_array(jsonb_build_object('target', target))
$$;

-- Returns the publish result that leat.dedup stores for each message: an object per copy, plus one without a target if
-- the message itself was dead-lettered on arrival.
create function leat_core.dedup_results(
    size integer, targets leat.channels[], published_to integer, msg_indexes integer[], channels integer[], dead boolean[] default null, out answers jsonb[]
)
language plpgsql as $$
declare
    target leat.channels;
    alive  jsonb;
    one    jsonb;
    i      integer := 1;
begin
    answers := array_fill(null::jsonb, array[size]);
    foreach target in array targets loop
        alive := case when target.id <> published_to then leat_core.dedup_result(target.name) end;
        while channels[i] = target.id loop
            one := case when dead[i] then jsonb_set(coalesce(alive, '[{}]'), '{0,dead}', 'true') else alive end;
            answers[msg_indexes[i]] := coalesce(answers[msg_indexes[i]] || one, one);
            i := i + 1;
        end loop;
    end loop;
end
$$;

-- Records which new messages were dead-lettered on arrival, and fills in each duplicate's result from that of its
-- original. The results of the messages in altered get the further element {"otherContent": true}.
create function leat_core.answer_duplicates(inout w leat.written, channel integer, targets leat.channels[], dedup_ids text[], altered integer[])
language plpgsql as $$
declare
    answers jsonb[];
    notes   text[];
    i       integer;
begin
    if w.dead is not null then
        answers := leat_core.dedup_results(cardinality(w.ids), targets, channel, w.msg_indexes, w.channels, w.dead);
        update leat.dedup d
        set answer = answers[array_position(w.ids, d.message_id)]
        where d.channel_id = channel and d.dedup_id = any (array(select dedup_ids[a.n] from unnest(w.msg_indexes, w.dead) a (n, dead) where a.dead));
    end if;
    select array_agg(case when m.status = 'duplicate' then coalesce(
            (select d.answer from leat.dedup d where d.channel_id = channel and d.dedup_id = m.dedup_id and d.message_id = m.id),
            (select l.answer from leat.lasting_dedup l where l.message_id = m.id limit 1))::text else m.note end),
        array_agg(case when m.status = 'duplicate' then (select e.stream_offset from leat_core.event(m.id) e) else m.place end)
    into notes, w.offsets
    from unnest(w.ids, w.statuses, w.notes, w.offsets, dedup_ids) m (id, status, note, place, dedup_id);
    foreach i in array coalesce(altered, '{}') loop
        continue when w.statuses[i] <> 'duplicate';
        notes[i] := coalesce(notes[i]::jsonb, '[]') || '{"otherContent": true}';
    end loop;
    w.notes := notes;
    if w.versions is not null then
        w.versions := array(
            select case when m.status = 'duplicate' then (
                select leat_core.version_of(channel, e.stream_offset, e.data) from leat_core.event(m.id) e) else m.version end
            from unnest(w.ids, w.statuses, w.versions) m (id, status, version));
    end if;
end
$$;
