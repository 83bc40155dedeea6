-- Publishing from SQL, in the caller's transaction. See sql_api.sql.

-- Reports whether headers exceed 32 KiB as text. A number such as 1e100000 is small in jsonb, so the digits of larger
-- values are counted before they are written out.
create function leat_core.headers_too_large(headers jsonb) returns boolean
language plpgsql stable as $$ -- no SET clause: inherits the planner settings and search path of its caller
declare
    number jsonb;
    digits integer := 0;
begin
    if pg_column_size(headers) > 262144 then
        return true;
    elsif pg_column_size(headers) > 1024 or pg_column_compression(headers) is not null then
        for number in select jsonb_path_query(headers, 'strict $.** ? (@.type() == "number")') loop
            digits := digits + octet_length(number::text);
            if digits > 32768 then
                return true;
            end if;
        end loop;
    end if;
    return octet_length(headers::text) > 32768;
end
$$;

-- Returns what is wrong with a message, beginning with the name of the field, or null.
create function leat_core.message_fault(
    mode text, max_priority smallint, payload bytea, key text, headers jsonb, content_type text, priority smallint, deliver_at timestamptz,
    expires_at timestamptz, dedup_id text
) returns text
language plpgsql as $$ -- no SET clause: inherits the planner settings and search path of its caller
declare
    fault text := case
        when octet_length(payload) > 67108864 then 'payload is larger than 64 MiB'
        when octet_length(key) > 255 then 'routingKey is longer than 255 bytes'
        when octet_length(content_type) not between 1 and 255 then 'contentType must have 1 to 255 bytes'
        when octet_length(dedup_id) not between 1 and 255 then 'dedupId must have 1 to 255 bytes'
        end;
begin
    if headers <> '{}' then
        fault := coalesce(fault, case
            when jsonb_typeof(headers) <> 'object' then 'headers must be a JSON object, not of type ' || jsonb_typeof(headers)
            when jsonb_path_exists(headers, 'strict $.**{32} ? (@.type() == "object" || @.type() == "array")')
                then 'headers must not have more than 32 levels'
            when leat_core.headers_too_large(headers) then 'headers is larger than 32 KiB'
            end);
    end if;
    if priority <> 0 or coalesce(deliver_at, expires_at) is not null then
        -- An exchange passes any priority on, and each queue behind it caps its own copy.
        max_priority := case when mode = 'standard' then greatest(max_priority, 9) when mode in ('fifo', 'stream') then 9 else 255 end;
        fault := coalesce(fault, case
            when priority not between 0 and max_priority then 'priority must be from 0 to ' || max_priority
            when deliver_at not between clock_timestamp() - interval '24 hours' and clock_timestamp() + interval '10 years'
                then 'deliverAt must be at most 24 h ago and at most 10 years ahead'
            when expires_at not between clock_timestamp() and clock_timestamp() + interval '10 years'
                then 'expiresAt must be in the future and at most 10 years ahead'
            -- The margin catches a delay and a TTL of the same length that were added to two readings of the clock.
            when expires_at < deliver_at + interval '1 millisecond' then 'expiresAt must be later than the time when the message is due'
            when mode = 'fifo' and priority <> 0 then 'priority must be 0 in a FIFO queue'
            when mode = 'stream' and priority <> 0 then 'priority cannot be given for a stream'
            when mode = 'stream' and deliver_at is not null then 'deliverAt cannot be given for a stream'
            when mode = 'stream' and expires_at is not null then 'expiresAt cannot be given for a stream'
            end);
    end if;
    return fault;
end
$$;

-- Returns the event data that lists the causes of a message (ids of the messages that led to it), or null if there are
-- none.
create function leat_core.causes_data(caused_by bigint[]) returns jsonb
language plpgsql immutable as $$ -- no SET clause: inherits the planner settings and search path of its caller
begin
    if cardinality(caused_by) > 100 or (0 < all (caused_by)) is not true then
        raise exception 'causedBy must have at most 100 message ids, which are greater than 0' using errcode = 'LE003', column = 'causedBy';
    elsif array_dims(caused_by) <> '[1:1]' then
        caused_by := array(select distinct unnest(caused_by) order by 1);
    end if;
    return case when cardinality(caused_by) > 0 then jsonb_build_object('causedBy', caused_by) end;
end
$$;

-- Returns the headers and the event data of a message with causes. The header leat-log says which log the causes belong
-- to. Those of another log must never be looked up, so they become a header. publish.moveForeignCauses does the same in Go.
create function leat_core.place_causes(caused_by bigint[], inout headers jsonb, out data jsonb)
language plpgsql stable as $$ -- no SET clause: inherits the planner settings and search path of its caller
declare
    named_log text := lower(headers ->> 'leat-log');
begin
    data := leat_core.causes_data(caused_by);
    if data is not null and named_log ~ '^[0-9a-f]{16}$' and jsonb_typeof(headers -> 'leat-log') = 'string' then
        headers := headers - 'leat-log';
        if named_log is distinct from leat.log_id() then
            headers := headers || jsonb_build_object('leat-foreign-causes', translate(data ->> 'causedBy', '[] ', '') || '@' || named_log);
            data := null;
        end if;
    end if;
end
$$;

-- Returns the ids of messages that were written, or raises the reason why they were not.
create function leat_core.confirm(w leat.written, channel text, actor text) returns bigint[]
language plpgsql as $$ -- no SET clause: inherits the planner settings and search path of its caller
declare
    conflict            integer;
    open_circuit_queues text;
    altered             bigint[];
begin
    if w.statuses is null and w.dead is null then
        return w.ids;
    end if;
    conflict := array_position(w.statuses, 'dedup_conflict') - 1;
    if conflict is not null then
        raise exception '%dedupId was used for a message with other content', case when cardinality(w.ids) > 1 then format('message %s: ', conflict) else '' end
            using errcode = 'LE006', column = 'dedupId', constraint = conflict;
    elsif 'version_conflict' = any (w.statuses) then
        conflict := array_position(w.statuses, 'version_conflict');
        raise exception 'The key % is at version %, not at the expected one.', to_json(w.notes[conflict]), w.versions[conflict]
            using errcode = 'LE039', detail = w.versions[conflict];
    elsif w.statuses && '{no_channel,not_versioned}' then -- not_versioned means that the channel was recreated since the check
        raise exception 'There is no channel %.', to_json(channel) using errcode = 'LE002';
    elsif 'unknown_cause' = any (w.statuses) then
        raise exception 'causedBy has an id that no earlier message can have' using errcode = 'LE003', column = 'causedBy';
    elsif 'producer_refused' = any (w.statuses) then
        raise exception 'Channel % does not take messages of the producer %.', channel, split_part(actor, '/', 1) using errcode = 'LE090';
    elsif 'over_limit' = any (w.statuses) then
        raise exception 'The messages exceed the limit of the queue %, even if it were empty.', w.notes[array_position(w.statuses, 'over_limit')]
            using errcode = 'LE091';
    elsif 'queue_full' = any (w.statuses) then
        raise exception 'The queue % is full.', w.notes[array_position(w.statuses, 'queue_full')] using errcode = 'LE092';
    elsif 'duplicate' < any (w.statuses) then
        raise exception 'The messages were not stored: %.', w.statuses using errcode = 'lock_not_available';
    elsif current_setting('leat.cancelled', true) <> '' and 'duplicate' = any (w.statuses) then
        select min(array_position(w.ids, c.id)) - 1 into conflict
        from leat_core.cancelled_here(array(select m.id from unnest(w.ids, w.statuses) m (id, status) where m.status = 'duplicate')) c (id);
        if conflict is not null then
            raise exception '%dedupId was used for message %, which this transaction has cancelled: give the new message another one',
                case when cardinality(w.ids) > 1 then format('message %s: ', conflict) else '' end, w.ids[conflict + 1]
                using errcode = 'LE006', column = 'dedupId', constraint = conflict;
        end if;
    end if;
    altered := array(select m.id from unnest(w.ids, w.notes) m (id, note) where m.note::jsonb @> '[{"otherContent": true}]');
    if altered <> '{}' then
        raise warning 'Duplicates with other content were not stored in %: % in all, the first of them a duplicate of message %.',
            channel, cardinality(altered), altered[1]
            using hint = 'A dedup_id holds for its cause. If the handler publishes several messages, give each its own.';
    end if;
    select string_agg(distinct coalesce(d.name, channel), ', ') into open_circuit_queues
    from (
        select w.names[array_position(w.target_ids, a.id)] from unnest(w.channels, w.dead) a (id, dead) where a.dead
        union all
        select o ->> 'target' from unnest(w.notes) answer, jsonb_array_elements(answer::jsonb) o where o -> 'dead' = 'true'
    ) d (name);
    if open_circuit_queues is not null then
        raise notice 'Messages were dead-lettered in % immediately: the circuit of their routing key is open.', open_circuit_queues
            using hint = 'leat.circuits says why, and leat.close_circuit(queue, routing_key) lets the key go on.';
    end if;
    return w.ids;
end
$$;

-- Checks and publishes messages of one channel. An array other than payloads may be null. A fault begins
-- with the name of its field.
--
-- Payloads of type text and json keep every character as it was written. Their parameter is polymorphic, so
-- that PostgreSQL reads a literal or a parameter without a type as text. In a literal of type bytea a
-- backslash is an escape, which would change JSON.
create function leat_core.publish_batch(
    channel       text,
    payloads      anycompatiblearray,
    routing_keys  text[] default null,
    headers       jsonb[] default null,
    content_types text[] default null,
    priorities    smallint[] default null,
    deliver_ats   timestamptz[] default null,
    expires_ats   timestamptz[] default null,
    dedup_ids     text[] default null,
    actor         text default null,
    expected      bigint[] default null,
    unchanged     jsonb[] default null,
    caused_by     bigint[] default null -- applies to all messages
) returns bigint[]
language plpgsql set search_path = '' as $$
declare
    entry   leat.channels := leat_core.live_channel(channel);
    count   integer := coalesce(cardinality(payloads), 0);
    type    text := replace(left(pg_typeof(payloads)::text, -2), '"', ''); -- strips the quotes that appear if the caller has set quote_all_identifiers
    bytes   bytea[];
    invalid record;
    extras  jsonb[];
begin
    if exists (
        select from unnest(array[array_dims(payloads), array_dims(routing_keys), array_dims(headers), array_dims(content_types),
            array_dims(priorities), array_dims(deliver_ats), array_dims(expires_ats), array_dims(dedup_ids)]) d
        where d !~ '^[[]1:[0-9]+[]]$') -- arrays must start at 1, because they are read by index below
    then
        raise exception 'arrays must have one dimension and begin at index 1' using errcode = 'LE003';
    elsif count not between 1 and 10000 then
        raise exception 'payloads must hold 1 to 10,000 messages, not %', count using errcode = 'LE003', column = 'payloads';
    end if;
    if type = 'bytea' then
        bytes := payloads;
    elsif type = 'jsonb' then
        raise exception 'payload must not be jsonb, which does not keep JSON as it was written: use json, or cast it to text'
            using errcode = 'LE003', column = 'payload';
    elsif type not in ('text', 'character varying', 'json') then
        raise exception 'payload must be text, json or bytea, not %: cast it', type using errcode = 'LE003', column = 'payload';
    else -- text payloads: one that looks like a bytea literal becomes null, which marks it as invalid
        bytes := array(
            select case when not starts_with(u, E'\\x') or u !~ E'^\\\\x[[:xdigit:][:space:]]*$' then convert_to(u, 'UTF8') end
            from unnest(payloads::text[]) u);
    end if;
    select u.n - 1 as index, u.fault into invalid
    from (
        select u.n, case
            when u.n > count then 'payloads has fewer elements than another array'
            when u.given is null then 'payload must not be null'
            when u.payload is null then 'payload is text, but written like a bytea, as hex digits: cast it, as in $1::bytea'
            else leat_core.message_fault(entry.mode, entry.max_priority, u.payload, u.key, u.header, u.content_type, u.priority, u.deliver_at,
                u.expires_at, u.dedup_id)
            end as fault
        from unnest(payloads, bytes, routing_keys, headers, content_types, priorities, deliver_ats, expires_ats, dedup_ids)
            with ordinality u (given, payload, key, header, content_type, priority, deliver_at, expires_at, dedup_id, n)
    ) u
    where u.fault is not null
    order by u.n
    limit 1;
    if found then
        -- Programs get the index of the message as the constraint's name. psql shows that name only in
        -- verbose mode.
        raise exception '%', case when count > 1 then format('message %s: ', invalid.index) else '' end || invalid.fault
            using errcode = 'LE003', column = split_part(invalid.fault, ' ', 1), constraint = invalid.index;
    end if;

    if caused_by is not null and headers is null then
        extras := array_fill(leat_core.causes_data(caused_by), array[count]);
    elsif caused_by is not null then
        select array_agg(c.headers order by u.n), array_agg(c.data order by u.n) into headers, extras
        from unnest(publish_batch.headers, bytes) with ordinality u (given, payload, n)
        cross join lateral leat_core.place_causes(caused_by, u.given) c;
    end if;
    routing_keys := array_replace(routing_keys || array_fill(null::text, array[count - coalesce(cardinality(routing_keys), 0)]), null, '');
    return leat_core.confirm(leat_core.write_messages(entry.id, true, routing_keys, bytes, array_fill(actor, array[count]), headers,
        content_types, priorities, deliver_ats, expires_ats, dedup_ids, expected => expected, unchanged => unchanged,
        extras => extras), channel, actor);
end
$$;

create function leat.publish_batch(
    channel       text,
    payloads      anycompatiblearray,
    routing_keys  text[] default null,
    headers       jsonb[] default null,
    content_types text[] default null,
    priorities    smallint[] default null,
    deliver_ats   timestamptz[] default null,
    expires_ats   timestamptz[] default null,
    dedup_ids     text[] default null,
    actor         text default null,
    caused_by     bigint[] default null
) returns bigint[]
language sql security definer set search_path = '' as $$
    select leat_core.publish_batch(channel, payloads, routing_keys, headers, content_types, priorities, deliver_ats, expires_ats,
        dedup_ids, leat_core.sql_actor(actor), caused_by => caused_by)
$$;
comment on function leat.publish_batch is 'Publishes payloads of type text, json or bytea into a channel, all or none, and returns the message ids in their order. An array other than payloads may be null: then each message has the default. actor is a name that the log keeps beside the role. caused_by has the causes of all messages.';

-- Publishes one message. Less common payload types and invalid messages are passed to leat_core.publish_batch, which
-- converts or rejects them. Every SET clause adds overhead to each call, so this function sets only search_path, which
-- stops callers from substituting their own objects (see migrations).
create function leat.publish(
    channel      text,
    payload      anycompatible,
    routing_key  text default '',
    headers      jsonb default '{}',
    content_type text default 'application/json',
    priority     smallint default 0,
    deliver_at   timestamptz default null,
    expires_at   timestamptz default null,
    dedup_id     text default null,
    caused_by    bigint[] default null
) returns bigint
language plpgsql security definer set search_path = pg_temp as $$
declare
    actor text := case when current_setting('leat.client', true) <> '' then leat_core.sql_actor(null)
        else ('sql:' || session_user) collate "default" end;
    entry record;
    bytes bytea;
    data  jsonb;
begin
    -- The type of the payload is checked before the payload is read as text. A cast of the caller's
    -- own type would run with the rights of the owner.
    if pg_typeof(payload) = any ('{text,json}'::regtype[]) and not starts_with(payload::text, E'\\x') then
        bytes := convert_to(payload::text, 'UTF8');
        select c.id, c.mode, c.max_priority into entry from leat.channels c where c.name = channel and c.deleted_at is null;
        if found and leat_core.message_fault(entry.mode, entry.max_priority, bytes, routing_key, headers, content_type, priority, deliver_at, expires_at, dedup_id) is null then
            if caused_by is not null then
                select c.headers, c.data into headers, data from leat_core.place_causes(caused_by, publish.headers) c;
            end if;
            return (leat_core.confirm(leat_core.write_messages(entry.id, true, array[coalesce(routing_key, '')], array[bytes], array[actor],
                case when headers <> '{}' then array[headers] end,
                case when content_type <> 'application/json' then array[content_type] end,
                case when priority <> 0 then array[priority] end,
                case when deliver_at is not null then array[deliver_at] end,
                case when expires_at is not null then array[expires_at] end,
                case when dedup_id is not null then array[dedup_id] end,
                extras => case when data is not null then array[data] end), channel, actor))[1];
        end if;
    end if;
    return (leat_core.publish_batch(channel, array[payload], array[routing_key], array[headers], array[content_type], array[priority],
        array[deliver_at], array[expires_at], case when dedup_id is not null then array[dedup_id] end, actor, caused_by => caused_by))[1];
end
$$;
comment on function leat.publish is 'Publishes one payload of type text, json or bytea, and returns the message id.';
