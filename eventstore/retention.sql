-- Returns the ids of finished messages whose history retention has dropped, although their first event
-- may remain, for example in a batch of copies. Readers must treat them as gone. The result is only
-- valid for ids from low on.
create function leat_core.forgotten(low bigint) returns int8multirange
language plpgsql stable set search_path = '' as $$
begin
    if not exists (select from leat.log_begin b where b.first_position > low) then
        return '{}';
    end if;
    return coalesce((select (s.data ->> 'forgotten')::int8multirange from leat.log_begin b, leat_core.event(b.event) s), '{}');
end
$$;

-- Creates a staging table that leat_core.drop_log later swaps in for a partition, and returns its name. The caller is
-- granted access to fill it in the same transaction, so no other session ever sees that grant. Until the swap, the
-- table is neither a partition nor named like one, so brokers that tail the WAL do not receive its rows.
create function leat_core.stage_partition(low bigint, high bigint) returns text
language plpgsql security definer set search_path = '' as $$
declare
    staged text := leat_core.make_event_table('kept_' || low);
begin
    -- With this constraint, ATTACH PARTITION need not scan the table.
    execute format('alter table %s add constraint bounds check (position >= %s and position < %s)', staged, low, high);
    -- An event kept for one message still lists the ids of its whole batch. They compress well, but PostgreSQL only
    -- compresses rows above 2 kB. So pad such rows to force compression; leat_core.pack_partition removes the padding.
    execute format($q$
        alter table %s
            add padding text generated always as (case when cardinality(message_ids) between 32 and 250 then repeat(' ', 2000) end) stored,
            alter padding set storage plain, alter message_ids set storage main, alter origin_ids set storage main,
            alter routing_key set storage main, alter actor set storage main, alter headers set storage main, alter data set storage main
        $q$, staged);
    execute format('grant insert on %s to public', staged);
    return staged;
end
$$;

-- Removes the padding that forced row compression from a partition's replacement table, once that is filled. The rows
-- stay frozen and compressed.
create function leat_core.pack_partition(low bigint) returns void
language plpgsql security definer set search_path = '' as $$
declare
    padded boolean;
begin
    execute format('select exists (select from leat.kept_%s where padding is not null)', low) into padded;
    execute format('alter table leat.kept_%s drop padding', low);
    if padded then
        execute format('cluster leat.kept_%1$s using kept_%1$s_pkey; alter table leat.kept_%1$s set without cluster', low);
    end if;
end
$$;

-- Drops the partitions that begin at lows, and attaches their staged replacements. A replacement also
-- takes the place of the following partitions whose events it has. The complete log
-- then begins after to_position. Appends a log.dropped event with data, and returns its position.
-- Returns null if a copy that was made after pinned_at has lost its origin, or if a broker has begun
-- to archive the log or has found a damaged file meanwhile: the caller must roll back.
-- The function locks the whole log, so call it through eventstore.Exclusive. Only the owner may drop
-- tables, so it has the owner's rights.
create function leat_core.drop_log(to_position bigint, pinned_at bigint, lows bigint[], data jsonb) returns bigint
language plpgsql security definer set search_path = '' set enable_seqscan = off set plan_cache_mode = force_custom_plan as $$
declare
    parts    leat.partitions[];
    part     leat.partitions;
    last     bigint;
    object   name;
    appended bigint;
begin
    lock table only leat.events in access exclusive mode; -- locking the parent is enough: every reader of a partition locks it first
    if exists (select from leat.archiver a where least(a.archived_to, a.held_at) < to_position
        or greatest(a.checked_to, (select b.first_position - 1 from leat.log_begin b)) < to_position)
    then
        return null;
    end if;
    parts := array(select p from leat.partitions p where p.low = any (lows) and p.high <= to_position + 1 order by p.low desc);
    foreach part in array parts loop
        execute format('drop table leat.%I', part.name);
        continue when to_regclass('leat.kept_' || part.low) is null;
        for object in
            select c.relname from pg_catalog.pg_class c
            where c.relnamespace = 'leat'::regnamespace and c.relname ~ ('^kept_' || part.low || '(_|$)')
        loop -- rename the table and its indexes
            execute format('alter table leat.%I rename to %I', object, 'events' || substr(object, 5));
        end loop;
        execute format('revoke insert on leat.events_%s from public', part.low);
        execute format('select max(position) from leat.events_%s', part.low) into last;
        execute format('alter table leat.events attach partition leat.events_%1$s for values from (%1$s) to (%2$s)',
            part.low, (select min(p.high) from unnest(parts) p where p.high > last));
        execute format('alter table leat.events_%s drop constraint bounds', part.low);
    end loop;
    if exists (
        select from leat.events e, unnest(e.origin_ids) o (id)
        where e.kind = 'message.copied' and e.origin_ids is not null and e.position > pinned_at
          and case when o.id <= to_position then (select true from leat_core.closed_events(array[o.id]) k where k.position is not null) is null end)
    then
        return null;
    end if;
    appended := leat_core.append('log.dropped', null, 'leat', '{}', data);
    insert into leat.log_begin (first_position, event) values (to_position + 1, appended)
    on conflict (singleton) do update set first_position = excluded.first_position, event = excluded.event;
    return appended;
end
$$;
