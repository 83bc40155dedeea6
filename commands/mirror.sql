-- Makes a mirror of a stream, or of the log if stream is empty, and returns whether it is new. An
-- existing mirror keeps its position unless it gets another source.
create function leat_core.declare_mirror(name text, stream text, target text, start text, actor text) returns boolean
language plpgsql set search_path = '' as $$
declare
    existing leat.mirrors;
    channel  integer;
    first    bigint;
begin
    perform leat_core.lock_topology();
    if stream <> '' then
        select f.channel_id, f.next_offset into channel, first from leat_core.find_start(stream, coalesce(nullif(start, ''), 'earliest')) f;
    elsif start = 'latest' then
        first := leat_core.settled_position() + 1;
    else
        first := coalesce((select b.first_position from leat.log_begin b), 1);
    end if;
    select m.* into existing from leat.mirrors m where m.name = declare_mirror.name for update;
    if found and existing.channel_id is not distinct from channel then
        if existing.target = target then
            return false;
        end if;
        first := existing.next;
        start := existing.start;
    end if;
    perform leat_core.record_catalog('mirror.declared', channel, actor,
        jsonb_build_object('mirror', name, 'target', target, 'next', first, 'from', start));
    return existing.name is null;
end
$$;

-- Locks a mirror, and returns it.
create function leat_core.hold_mirror(name text) returns leat.mirrors
language plpgsql set search_path = '' as $$
declare
    mirror leat.mirrors;
begin
    select m.* into mirror from leat.mirrors m where m.name = hold_mirror.name for update;
    if not found then
        raise exception 'There is no mirror %.', to_json(name) using errcode = 'LE105';
    end if;
    return mirror;
end
$$;

create function leat_core.skip_mirror(name text, skip bigint, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    mirror leat.mirrors := leat_core.hold_mirror(name);
begin
    if mirror.next <> skip then
        raise exception 'offset must be that of the next message, %, not %', mirror.next, skip using errcode = 'LE003', column = 'offset';
    end if;
    perform leat_core.record_catalog('mirror.skipped', mirror.channel_id, actor,
        jsonb_strip_nulls(jsonb_build_object('mirror', name, 'offset', skip, 'failure', mirror.failure)));
    update leat.mirrors m set failure = null, failed_at = null where m.name = mirror.name;
end
$$;

create function leat_core.delete_mirror(mirror text, actor text) returns void
language sql set search_path = '' as $$
    select leat_core.record_catalog('mirror.deleted', m.channel_id, actor, jsonb_build_object('mirror', m.name, 'next', m.next))
    from leat_core.hold_mirror(mirror) m
$$;
