-- A relay publishes the rows of a table that Watermill's SQL publisher writes. leat_core.relay_step publishes a page of
-- rows and advances the relay's cursor past them, in one transaction.
--
-- The cursor is the (transaction_id, "offset") of the last published row. Rows become visible in commit order, not
-- cursor order, so a relay reads a row only after all earlier transactions of this database have ended. A relay that
-- deletes its published rows needs no cursor, and does not wait.

create function leat_core.declare_relay(
    name    text,
    schema  text,
    table_  text,
    channel text,
    key     text,
    remove  boolean,
    every   interval,
    latest  boolean, -- null if the caller has not said where to begin
    actor   text,
    acked   boolean default false,
    out created boolean
)
language plpgsql set search_path = '' set lock_timeout = '2s' as $$
declare
    source text := format('%I.%I', schema, table_);
    relay  leat.relays;
    target leat.channels;
begin
    perform leat_core.lock_topology();
    select r.* into relay from leat.relays r where r.name = declare_relay.name;
    created := not found;
    if not created then
        if (relay.source, relay.key, relay.remove, relay.every) is distinct from (source, key, remove, every)
            or channel is distinct from (select c.name from leat.channels c where c.id = relay.channel_id) then
            raise exception 'Relay % exists with other settings. Delete it first.', quote_literal(name) using errcode = 'LE061';
        end if;
        return;
    elsif (latest or acked) and remove then
        raise exception 'from must be earliest for a relay that deletes rows' using errcode = 'LE003', column = 'from';
    end if;
    target := leat_core.live_channel(channel);
    relay.source := source;
    relay.remove := remove;
    relay.max_offset := 0;
    relay.parts := array[row('0', 0, null, null, 1, 9223372036854775807)::leat.relay_part];
    relay := leat_core.place_relay(relay);
    if latest is null and leat_core.has_watermill_acks(source) then
        raise exception 'from is missing, and a Watermill subscriber has read %. %, or --from earliest to publish its rows again (in a file or over HTTP, the field from)',
            source, case when remove then 'Leave out --delete and pass' else 'Pass' end || ' --from acked to continue where it has stopped'
            using errcode = 'LE003', column = 'from';
    end if;
    relay.name := name;
    relay.moved := 0;
    if latest then
        relay.parts := relay.parts[3:];
    elsif acked then
        relay.parts[1] := leat_core.after_watermill_acks(source, relay.parts[1]);
    end if;
    perform leat_core.record_catalog('relay.declared', target.id, actor, leat_core.relay_progress(relay) || jsonb_build_object('table', source,
        'key', key, 'delete', remove, 'everyMicros', (extract(epoch from every) * 1000000)::bigint, 'from', case when latest then 'latest' when acked then 'acked' else 'earliest' end));
end
$$;

-- Returns the table in which Watermill's SQL subscribers record their progress in an outbox, or null.
create function leat_core.watermill_offsets(source text) returns regclass
language sql stable set search_path = '' as $$
    select to_regclass(format('%I.%I', n.parts[1], regexp_replace(n.parts[2], '^watermill_', 'watermill_offsets_')))
    from parse_ident(source) n (parts)
    where starts_with(n.parts[2], 'watermill_')
$$;

-- Reports whether a Watermill subscriber has acked a row of an outbox, or may have, because its progress cannot be read.
create function leat_core.has_watermill_acks(source text, out acked boolean)
language plpgsql set search_path = '' as $$
declare
    offsets regclass := leat_core.watermill_offsets(source);
begin
    acked := offsets is not null;
    if has_table_privilege(offsets, 'select') then
        select q.acked into acked
        from leat_core.query_outbox(offsets::text, 'acked boolean', format('select exists (select from %s where offset_acked > 0)', offsets)) q (acked boolean);
    end if;
end
$$;

-- Returns a range of an outbox without the rows that all of Watermill's consumer groups have acked.
create function leat_core.after_watermill_acks(source text, inout part leat.relay_part)
language plpgsql set search_path = '' as $$
declare
    offsets regclass := leat_core.watermill_offsets(source);
begin
    if has_table_privilege(offsets, 'select') is not true then
        raise exception 'from cannot be acked, because the broker can read no table watermill_offsets_<topic> beside %', source
            using errcode = 'LE003', column = 'from';
    end if;
    select q.t, q.o into part.after_transaction, part.after_offset
    from leat_core.query_outbox(offsets::text, 't xid8, o bigint',
        format('select last_processed_transaction_id::xid8, offset_acked::bigint from %s order by 1, 2 nulls first limit 1', offsets)) q (t xid8, o bigint);
    part.after_transaction := coalesce(part.after_transaction, '0');
    part.after_offset := coalesce(part.after_offset, 0);
end
$$;

-- Returns the data of a relay.advanced event, which records the progress of a relay.
create function leat_core.relay_progress(r leat.relays) returns jsonb
language sql stable as $$
    select jsonb_build_object('relay', r.name, 'parts', r.parts, 'max_offset', r.max_offset, 'cluster', r.cluster::text,
        'relation', r.relation, 'node', r.node, 'moved', r.moved, 'moved_at', r.moved_at, 'restored_at', r.restored_at)
$$;

-- Locks a relay, and returns it.
create function leat_core.hold_relay(name text) returns leat.relays
language plpgsql set search_path = '' as $$
declare
    relay leat.relays;
begin
    select r.* into relay from leat.relays r where r.name = hold_relay.name for update;
    if not found then
        raise exception 'There is no relay %.', to_json(name) using errcode = 'LE060';
    end if;
    return relay;
end
$$;

create function leat_core.skip_relay(relay text, skip bigint, actor text) returns void
language sql set search_path = '' as $$
    select leat_core.record_catalog('relay.skipped', r.channel_id, actor,
        jsonb_strip_nulls(jsonb_build_object('relay', r.name, 'offset', skip, 'failure', r.failure)))
    from leat_core.hold_relay(relay) r
    cross join lateral leat_core.relay_step(r.name, 1, skip)
$$;

create function leat_core.delete_relay(relay text, actor text) returns void
language sql set search_path = '' as $$
    select leat_core.record_catalog('relay.deleted', r.channel_id, actor, jsonb_build_object('relay', r.name, 'moved', r.moved))
    from leat_core.hold_relay(relay) r
$$;

-- Returns the relay with a cursor that is valid for its table. The old cursor is invalid if
--   - the relay is new;
--   - the table comes from another cluster, which has different transaction ids;
--   - the table's offsets have restarted.
-- The relay then gets new ranges to read (parts): first the rows now in the table, and last the future rows. A row
-- counts as already published if it is not after the old cursor and its offset is at most relay.max_offset.
create function leat_core.place_relay(relay leat.relays) returns leat.relays
language plpgsql set search_path = '' set lock_timeout = '1s' as $$
declare
    old               leat.relay_part := relay.parts[1];
    table_            record;
    wrong_columns     text;
    sequence          text;
    same_cluster      boolean; -- the table is still in the same PostgreSQL cluster
    offsets_restarted boolean; -- the offset numbering of the table has restarted
    last              bigint;
begin
    select i.cluster, c.oid as relation, c.relfilenode as node into table_
    from leat.identity i, pg_class c
    where c.oid = to_regclass(relay.source);
    if not found then
        raise exception 'There is no table % to relay from.', relay.source using errcode = 'LE003', column = 'table';
    end if;
    same_cluster := relay.cluster is not distinct from table_.cluster and old.after_transaction <= pg_snapshot_xmax(pg_current_snapshot());
    if same_cluster and (relay.relation, relay.node) = (table_.relation, table_.node) then
        return relay;
    end if;

    select string_agg(w.name, ', ') into wrong_columns
    from (values
        ('offset', '{int8}'::name[]),
        ('uuid', '{varchar,text,uuid}'),
        ('payload', '{json,jsonb,bytea,text}'),
        ('metadata', '{json,jsonb}'),
        ('transaction_id', '{xid8}')) w (name, types)
    where not exists (
        select from pg_attribute a
        join pg_type t on t.oid = a.atttypid
        where a.attrelid = table_.relation and a.attname = w.name and t.typname = any (w.types) and not a.attisdropped);
    if wrong_columns is not null then
        raise exception 'Table % was not made by Watermill''s SQL publisher. Its columns differ: %', relay.source, wrong_columns
            using errcode = 'LE003', column = 'table';
    end if;
    sequence := pg_get_serial_sequence(relay.source, 'offset');
    offsets_restarted := relay.relation <> table_.relation
        or sequence is not null and coalesce(pg_sequence_last_value(sequence::regclass), 0) < relay.max_offset;
    relay.cluster := table_.cluster;
    relay.relation := table_.relation;
    relay.node := table_.node;
    if relay.remove or (same_cluster and not offsets_restarted) then
        return relay;
    end if;

    -- Waits for open transactions that write to the table.
    execute format('lock table %s in share row exclusive mode', relay.source);
    select coalesce(q.o, 0) into last from leat_core.query_outbox(relay.source, 'o bigint', format('select max("offset") from %s', relay.source)) q (o bigint);
    relay.parts := array[
        -- There are three ranges: rows after the old cursor, rows up to it that were written since, and future rows.
        row(old.after_transaction, old.after_offset, '18446744073709551615', 0, case when same_cluster then 1 else old.low end, last),
        row('0', 0, old.after_transaction, old.after_offset, relay.max_offset + 1, last),
        row(pg_snapshot_xmin(pg_current_snapshot()), 0, null, null, last + 1, 9223372036854775807)]::leat.relay_part[];
    relay.max_offset := last;
    return relay;
end
$$;

-- Returns the next rows of a relay; most limits their number. With ready, it returns only rows that
-- can be published now:
--   - If the relay deletes its rows, the function locks them, and skips rows that other
--     transactions have locked.
--   - Any other relay must not skip a row. So its rows end before the oldest transaction that may
--     still write to the table. Transactions of other databases do not count. A transaction whose
--     database is unknown counts.
create function leat_core.relay_rows(relay leat.relays, most integer, ready boolean) returns table (transaction_id xid8, "offset" bigint)
language plpgsql set search_path = '' as $$
declare
    part   leat.relay_part := relay.parts[1];
    now_   pg_snapshot := pg_current_snapshot();
    oldest xid8;
begin
    if ready and not relay.remove and part.last_transaction is null then
        select x.xid into oldest
        from pg_snapshot_xip(now_) x (xid)
        where not exists (
            select from pg_locks l
            join leat_core.activity() a on a.pid = l.pid
            where l.locktype = 'transactionid' and l.mode = 'ExclusiveLock' and l.granted
              and l.transactionid = x.xid::xid
              and a.datid <> (select d.oid from pg_database d where d.datname = current_database()))
        order by x.xid
        limit 1;
        part.last_transaction := coalesce(oldest, pg_snapshot_xmax(now_));
    end if;
    return query
    select q.t, q.o
    from leat_core.query_outbox(relay.source, 't xid8, o bigint', format($q$
        select r.transaction_id, r."offset"
        from %s r
        where (r.transaction_id, r."offset") > (%L::xid8, %L::bigint)
          and (r.transaction_id, r."offset") <= (%L::xid8, %L::bigint)
          and r."offset" between %L::bigint and %L::bigint
        order by r.transaction_id, r."offset"
        limit %s %s $q$,
        relay.source, part.after_transaction, part.after_offset, coalesce(part.last_transaction, '18446744073709551615'), coalesce(part.last_offset, 0),
        part.low, part.high, most, case when ready and relay.remove then 'for update skip locked' end)) q (t xid8, o bigint);
end
$$;

-- Publishes the rows with these transaction ids and offsets, but not more than 16 MiB. Returns the
-- index of the last published row in the two arrays.
create function leat_core.relay_publish(relay leat.relays, transactions xid8[], offsets bigint[]) returns integer
language plpgsql set search_path = '' as $$
declare
    last integer;
    ids  bigint[];
begin
    select max(m.n), leat_core.publish_batch(
        (select c.name from leat.channels c where c.id = relay.channel_id),
        array_agg(m.payload order by m.n),
        array_agg(coalesce(m.metadata ->> nullif(relay.key, ''), '') order by m.n),
        array_agg(case when jsonb_typeof(m.metadata::jsonb) = 'object' then m.metadata::jsonb else '{}' end
            || jsonb_build_object('_watermill_message_uuid', m.uuid) order by m.n),
        array_agg(case when m.bytes then 'application/octet-stream' end order by m.n),
        deliver_ats => array_agg(case when d.due > clock_timestamp() then d.due end order by m.n),
        actor => 'relay:' || relay.name)
    into last, ids
    from leat_core.query_outbox(relay.source, 'n bigint, uuid text, metadata json, bytes boolean, payload bytea', format($q$
        select m.n, m.uuid::text, m.metadata::json, m.bytes, m.payload
        from (
            select r.*, sum(octet_length(r.payload)) over (order by r.n) as size
            from (
                select k.n, r.uuid, r.metadata, b.bytes,
                    coalesce(case when b.bytes then r.payload::text::bytea else convert_to(r.payload::text, 'UTF8') end, '') as payload
                from unnest(%L::xid8[], %L::bigint[]) with ordinality k (transaction_id, "offset", n)
                join %s r on r.transaction_id = k.transaction_id and r."offset" = k."offset"
                cross join lateral (select pg_typeof(r.payload) = 'bytea'::regtype) b (bytes)
            ) r
        ) m
        where m.size <= 16777216 or m.size = octet_length(m.payload) -- the first row is published even if it exceeds the limit
        $q$, transactions, offsets, relay.source)) m (n bigint, uuid text, metadata json, bytes boolean, payload bytea)
    cross join lateral (select (m.metadata ->> '_watermill_delayed_until')::timestamptz) d (due)
    having count(*) > 0;
    return coalesce(last, cardinality(offsets)); -- last is null if another session has just deleted these rows
end
$$;

-- Raises an error if this database is a copy, and the relay might delete rows that its original has yet to publish. A
-- foreign table, also behind a view or as a partition, still leads to the same server after a restore.
create function leat_core.guard_relay(relay leat.relays) returns void
language plpgsql set search_path = '' as $$
begin
    if not relay.remove
        or not exists (select from pg_class c where c.oid = to_regclass(relay.source) and (c.relkind <> 'r' or c.relhassubclass))
        or not exists (select from pg_foreign_table)
    then
        return;
    elsif exists (select from leat.home h where h.needs_takeover and h.copied_at is not null) or leat_core.restore_unchecked() then
        raise exception 'This database is a copy, and % may have rows on a foreign server. If it replaces the original, run leat archive --takeover.',
            relay.source using errcode = 'LE003', column = 'table';
    end if;
end
$$;

-- Publishes up to page rows of a relay, and advances its cursor past them. With skip, it instead skips the next row,
-- which must have that offset. In the result, more means that there may be more rows, restored that the cursor was
-- reset (leat_core.place_relay), and failure is why the channel rejected a single-row page. Does nothing if another
-- session is working on the relay.
create function leat_core.relay_step(name text, page integer, skip bigint default null,
    out moved integer, out more boolean, out restored boolean, out failure text)
language plpgsql set search_path = '' as $$
declare
    old_relay    leat.relays;
    relay        leat.relays;
    transactions xid8[];
    offsets      bigint[];
    n            integer := 1; -- number of rows that are published or left out
begin
    moved := 0;
    more := false;
    restored := false;
    select r.* into old_relay from leat.relays r where r.name = relay_step.name for update skip locked;
    if not found then
        return;
    end if;
    perform leat_core.guard_relay(old_relay);
    relay := old_relay;
    if cardinality(relay.parts) = 1 then
        relay := leat_core.place_relay(relay);
        restored := cardinality(relay.parts) > 1;
    end if;
    select array_agg(r.transaction_id), array_agg(r."offset") into transactions, offsets from leat_core.relay_rows(relay, page, true) r;

    if skip is not null then
        if offsets[1] is distinct from skip then
            raise exception 'offset must be that of the next row, %, not %', coalesce(offsets[1]::text, 'of none'), skip
                using errcode = 'LE003', column = 'offset';
        end if;
    elsif offsets is not null then
        begin
            n := leat_core.relay_publish(relay, transactions, offsets);
            moved := n;
        exception when others then
            if page > 1 then
                raise;
            end if;
            failure := format('the row with offset %s of %s: %s (%s)', offsets[1], relay.source, sqlerrm, sqlstate);
        end;
    end if;

    if offsets is null then
        more := cardinality(relay.parts) > 1;
        if more then
            relay.parts := relay.parts[2:];
        end if;
    elsif failure is null then
        more := true;
        relay.max_offset := greatest(relay.max_offset, (select max(o) from unnest(offsets[:n]) o));
        if relay.remove then
            perform from leat_core.query_outbox(relay.source, null, format(
                'delete from %s r using unnest(%L::xid8[], %L::bigint[]) u (t, o) where r.transaction_id = u.t and r."offset" = u.o',
                relay.source, transactions[:n], offsets[:n])) q (nothing boolean);
        else
            relay.parts[1].after_transaction := transactions[n];
            relay.parts[1].after_offset := offsets[n];
        end if;
    end if;
    relay.moved := relay.moved + moved;
    relay.moved_at := case when moved > 0 then clock_timestamp() else relay.moved_at end;
    relay.restored_at := case when restored then clock_timestamp() else relay.restored_at end;
    if relay is distinct from old_relay then
        perform leat_core.record_catalog('relay.advanced', relay.channel_id, 'leat', leat_core.relay_progress(relay));
    end if;
    if relay.failure is distinct from failure then
        update leat.relays r
        set failure = relay_step.failure, failed_at = case when relay_step.failure is not null then clock_timestamp() end
        where r.name = relay.name;
    end if;
end
$$;
