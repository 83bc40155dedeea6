-- Every new database starts with the same message IDs and offsets, so they mean nothing without the ID of their log.
--
-- A new log draws its ID at random. Its first channel.declared event and each catalog.snapshot record the ID, so every
-- archive has it. So does each log.archived event, in case an archive loses its oldest file. A log of an earlier
-- release derives its ID instead.

-- Returns the ID of a log whose events record none, or null if it never had a channel. The catalog keeps deleted channels,
-- also after retention, so all dumps and archives of a log agree on when the first one was declared.
create function leat_core.derived_log_id() returns text
language sql stable set search_path = '' as $$
    select left(encode(sha256(int8send((extract(epoch from c.declared_at) * 1000000)::bigint)), 'hex'), 16)
    from leat.channels c
    order by c.id
    limit 1
$$;

create function leat.log_id() returns text
language plpgsql stable security definer set search_path = pg_temp as $$
begin
    return coalesce((select l.id from leat.log_identity l), leat_core.derived_log_id());
end
$$;
comment on function leat.log_id is 'Returns the ID of the log that message IDs, receipts and offsets belong to; null before a broker has opened the database.';

-- Returns the ID of the log, and stores one if there is none. A migration does not do that, because the clones of a
-- migrated template are different logs.
create function leat_core.open_log() returns text
language plpgsql set search_path = '' as $$
begin
    if not exists (select from leat.log_identity) then
        insert into leat.log_identity (id)
        values (coalesce(leat_core.derived_log_id(), left(encode(sha256(uuid_send(gen_random_uuid())), 'hex'), 16)))
        on conflict do nothing;
    end if;
    return leat.log_id();
end
$$;

-- Returns the members with which an event's data records the ID and the name of the log.
create function leat_core.log_stamp() returns jsonb
language sql stable set search_path = '' as $$
    select coalesce((select jsonb_strip_nulls(jsonb_build_object('log', l.id, 'log_name', nullif(l.name, ''))) from leat.log_identity l), '{}')
$$;

create function leat_core.name_log(name text, actor text) returns void
language plpgsql set search_path = '' as $$
begin
    perform leat_core.open_log();
    update leat.log_identity l set name = name_log.name where l.name <> name_log.name;
    if found then
        perform leat_core.append('log.named', null, actor, '{}', leat_core.log_stamp());
    end if;
end
$$;

-- The ID and the name that the log's events have recorded last. It returns no row if the log has lost all of those events.
create function leat_core.recorded_identity() returns table (id text, name text)
language sql stable set search_path = '' as $$
    select e.data ->> 'log', coalesce(e.data ->> 'log_name', '')
    from leat.events e
    where e.kind in ('channel.declared', 'catalog.snapshot', 'log.named', 'log.archived') and e.data ? 'log'
    order by e.position desc
    limit 1
$$;

-- Gives a log that was restored from an archive its ID and its last name. The catalog has to be rebuilt first.
create function leat_core.restore_log_identity() returns void
language sql set search_path = '' as $$
    delete from leat.log_identity;
    insert into leat.log_identity (id, name) select i.id, i.name from leat_core.recorded_identity() i;
    select leat_core.open_log();
$$;
