-- Erases the payloads and headers of published messages from the log, and returns the number of these messages. For
-- each channel, message.erased events list up to 1,000 of them each, with their sizes. Messages that are erased already
-- stay as they are. The last event also records the edits of other fields (see package erasure), which are then
-- applied. The caller holds the advisory lock "erase", and has called BeginRedaction. Only the owner may change events,
-- so the function has the owner's rights.
--
-- Hash chain seals from earlier releases cover unsalted digests of payloads and headers. The event records those
-- digests, so that the seals still verify. It also records the pseudonyms of the lasting dedup ids that the edits remove.
create function leat_core.erase_contents(ids bigint[], actor text, reason text, edits jsonb default null) returns bigint
language plpgsql security definer set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
#variable_conflict use_column
declare
    low         bigint := (select min(i) from unnest(ids) i);
    high        bigint := (select max(i) from unnest(ids) i);
    reason_data jsonb := jsonb_strip_nulls(jsonb_build_object('reason', reason));
    listed      jsonb := case when edits is null then '{}' else jsonb_build_object('edits', edits) end;
    part        record;
    event       bigint;
    erased      bigint := 0;
begin
    for part in
        select e.channel_id, array_agg(e.position order by e.position) as ids,
            jsonb_build_object('bytes', jsonb_agg(octet_length(e.payload) order by e.position))
                || case when bool_or(e.unsalted) then jsonb_build_object(
                    'payloads', jsonb_agg(case when e.unsalted then encode(sha256(e.payload), 'hex') end order by e.position),
                    'headers', jsonb_agg(case when e.unsalted then encode(sha256(convert_to(e.headers::text, 'UTF8')), 'hex') end order by e.position))
                else '{}' end
                || case when edits is not null and bool_or(e.data ? 'dedupScopes') then jsonb_build_object(
                    'dedupPseudonyms', jsonb_agg(leat_core.lasting_pseudonyms(e.channel_id, e.routing_key, e.data) order by e.position))
                else '{}' end as gone,
            row_number() over (order by e.channel_id, e.chunk) = count(*) over () as last
        from (
            select e.*, row_number() over (partition by e.channel_id order by e.position) / 1000 as chunk,
                leat_core.has_unsalted_digest(e.position) as unsalted
            from leat.events e
            -- The range tells PostgreSQL which partitions to read.
            where e.position = any (erase_contents.ids) and e.position between low and high
              and e.kind = 'message.published' and e.payload is not null
        ) e
        group by e.channel_id, e.chunk
        order by e.channel_id, e.chunk
    loop
        event := leat_core.append('message.erased', part.channel_id, erase_contents.actor, part.ids,
            part.gone || reason_data || case when part.last then listed else '{}' end);
        update leat.events e
        set payload = null, headers = jsonb_build_object('leat-erased', event)
        where e.position = any (part.ids) and e.position between low and high;
        erased := erased + cardinality(part.ids);
    end loop;
    if edits is not null then
        perform leat_core.apply_edits(coalesce(event, leat_core.append('message.erased', null, actor, '{}', reason_data || listed)));
    end if;
    return erased;
end
$$;

-- Applies to the log the edits that a message.erased event lists, as erasure.Edit.Apply does in an archive. A broker
-- can thus make only changes that the log records. It also deletes the hashes of the removed values from the key index.
create function leat_core.apply_edits(erasure bigint) returns void
language plpgsql security definer set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    edited      bigint[] := array(
        select distinct p::bigint from leat_core.event(erasure) e, jsonb_path_query(e.data, '$.edits[*].events[*]') p order by 1);
    old_entries leat.key_pages[] := leat_core.entries_at(edited);
    d           record;
begin
    perform set_config('leat.editing', 'on', true); -- lets these edits pass the trigger append_only
    for d in
        select x.*, l.edit -> 'value' as value
        from leat.events e
        cross join lateral jsonb_array_elements(e.data -> 'edits') l (edit)
        cross join lateral jsonb_to_record(l.edit) x (events bigint[], op text, path text[], indexes integer[], size integer)
        where e.position = erasure and e.kind = 'message.erased'
    loop
        if d.op = 'keys' then
            update leat.events e
            set (routing_key, data) = (
                select case when k.keys[1] = all (k.keys) then k.keys[1] end,
                    case when k.keys[1] = all (k.keys) then e.data - 'keys' else e.data || jsonb_build_object('keys', k.keys) end
                from (
                    select array_agg(case when i.n - 1 = any (d.indexes) then '' else coalesce(e.routing_key, i.key) end order by i.n) as keys
                    from rows from (unnest(e.message_ids), jsonb_array_elements_text(e.data -> 'keys')) with ordinality i (id, key, n)
                ) k)
            where e.position = any (d.events) and e.position between d.events[1] and d.events[cardinality(d.events)];
            continue;
        end if;
        update leat.events e
        set routing_key = case when d.op = 'routingKey' then d.value #>> '{}' else e.routing_key end,
            content_type = case when d.op <> 'contentType' then e.content_type end,
            headers = case when d.op <> 'headers' then e.headers end,
            data = case
                when d.path is null or e.data #> d.path is null then e.data
                when d.op = 'items' then jsonb_set(e.data, d.path, (
                    select jsonb_agg(case when i.n - 1 <> all (d.indexes) then i.item end order by i.n)
                    from jsonb_array_elements(e.data #> d.path) with ordinality i (item, n)))
                when d.op = 'members' then jsonb_set(e.data, d.path, (e.data #> d.path) - (
                    select case when count(*) = d.size then array_agg(i.name) filter (where i.n - 1 = any (d.indexes)) else '{}' end
                    from jsonb_object_keys(e.data #> d.path) with ordinality i (name, n)))
                when d.value is null then nullif(e.data #- d.path, '{}')
                else jsonb_set(e.data, d.path, d.value) end
        where e.position = any (d.events) and e.position between d.events[1] and d.events[cardinality(d.events)];
    end loop;
    perform set_config('leat.editing', '', true);
    perform leat_core.forget_entries(edited, old_entries);
end
$$;

-- Returns the events that the erasures after a position have edited, each with the position of its message.erased event.
create function leat_core.edited_events(after bigint) returns table ("position" bigint, erasure bigint)
language sql stable as $$
    select p::bigint, x.position
    from leat_core.rare_log('{message.erased}', after) x, jsonb_path_query(x.data, '$.edits[*].events[*]') p
$$;

-- Returns the tables and columns whose planner statistics may hold samples of erased data. For a partition of the log,
-- low and high are its bounds. It runs as the owner, because other roles cannot see all statistics.
create function leat_core.sampled_tables(only_name name default null) returns table (name name, columns text, low bigint, high bigint)
language sql stable security definer set search_path = '' as $$
    select s.tablename, string_agg(distinct quote_ident(s.attname), ', '), p.low, p.high
    from pg_catalog.pg_stats s
    left join leat.partitions p on only_name is null and p.name = s.tablename
    where s.schemaname = 'leat' and coalesce(s.tablename = only_name, true)
      and s.attname in ('routing_key', 'keys', 'content_type', 'headers', 'payload', 'data', 'cause', 'reason', 'dedup_id', 'producer', 'seq',
          'paused', 'failure', 'error')
    group by s.tablename, p.low, p.high
$$;

-- Refreshes a table's planner statistics, which requires the owner's privileges. A superuser deletes them instead in
-- two cases: for an empty table, whose old samples ANALYZE keeps, and for leat.events itself, where ANALYZE would read
-- every partition.
create function leat_core.resample(name name) returns void
language plpgsql security definer set search_path = '' as $$
declare
    columns text := (select s.columns from leat_core.sampled_tables(name) s);
    sampled regclass := to_regclass(format('leat.%I', name));
    filled  boolean := true;
begin
    if columns is null then
        return;
    elsif name <> 'events' then
        execute format('select exists (select from %s)', sampled) into filled;
    end if;
    if (name = 'events' or not filled) and has_table_privilege('pg_catalog.pg_statistic', 'delete') then
        delete from pg_catalog.pg_statistic s where s.starelid = sampled;
    elsif filled then
        if name like 'events\_%' then -- a tenth of the usual sample, 3,000 blocks, is enough for these columns
            perform set_config('default_statistics_target', '10', true);
        end if;
        execute format('analyze %s (%s)', sampled, columns);
    end if;
end
$$;

-- Returns a keyed hash to replace an erased identifier, so that the broker still recognizes it if a client sends it
-- again. Without the key, which only the owner can read, the hash cannot be used to confirm a guess.
create function leat_core.pseudonym(name text) returns text
language sql stable strict security definer set search_path = '' as $$
    select 'leat-erased:' || encode(substr(sha256(k.key || sha256(k.key || convert_to(name, 'UTF8'))), 1, 16), 'hex') from leat.pseudonym_key k
$$;

-- Reports whether an earlier release sealed an event with an unsalted digest. An erasure can then remove only its
-- payload and headers.
create function leat_core.has_unsalted_digest("position" bigint) returns boolean
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select case
        when (select s.first_position from leat.tree_segments s where s.last_position >= $1 order by s.last_position limit 1) <= $1 then false
        else coalesce($1 <= greatest(
            (select b.first_position - 1 from leat.log_begin b),
            (select (e.data ->> 'to')::bigint from leat_core.last_seal() e)), false)
    end
$$;
