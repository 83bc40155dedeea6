-- Computes the catalog from the log: from the latest snapshot, and the events after it.

-- Finds the latest catalog snapshot up to a position. Returns the position that it reflects, or 0, and the range that
-- holds its events. Later snapshots have later positions, so the search goes backwards.
create function leat_core.catalog_snapshot(upto bigint, out base bigint, out after bigint, out last bigint)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    part int8range;
    best bigint;
begin
    base := 0;
    foreach part in array leat_core.parts(0, null, '{catalog.snapshot}', true) loop
        select s.base into best
        from leat_core.walk($q$
            select max((e.data ->> 'as_of')::bigint) from leat_core.events_in($1, $2) e
            where e.kind = 'catalog.snapshot' and leat_core.is_rare(e.kind, e.data) and (e.data ->> 'as_of')::bigint <= $3
        $q$, array[part], upto) s (base bigint);
        exit when best < base;
        continue when best is null;
        if best > base or last is null then
            last := upper(part) - 1;
        end if;
        base := best;
        after := lower(part) - 1;
    end loop;
end
$$;

-- Returns the position reflected by the latest catalog snapshot at or before upto, or 0.
create function leat_core.catalog_base(upto bigint default 9223372036854775807) returns bigint
language sql stable set search_path = '' as $$
    select s.base from leat_core.catalog_snapshot(upto) s
$$;

-- Reports whether the log still has all the events needed to reconstruct the catalog at a position.
create function leat_core.catalog_known(upto bigint default 9223372036854775807) returns boolean
language sql stable set search_path = '' as $$
    select not exists (select from leat.log_begin b where b.first_position > base + 1)
       and not exists (select from leat.log_gaps g where g.high > base and g.low <= upto)
    from leat_core.catalog_base(upto) base
$$;

create aggregate leat_core.merged(jsonb) (sfunc = pg_catalog.jsonb_concat, stype = jsonb);

-- Returns the events of some kinds that a fold reads: those of the log or, unless archived is null, those among archived.
-- That has events from the broker's archive, as rows of leat.events in JSON, but with the name of a channel instead of
-- its id. The planner inlines this.
create function leat_core.events_to_fold(kinds leat.event_kind[], after bigint, upto bigint, archived jsonb[]) returns setof leat.events
language sql stable as $$
    select * from leat_core.rare_log(kinds, after, upto) where archived is null
    union all
    select e.*
    from unnest(archived) a (event)
    cross join lateral jsonb_populate_record(null::leat.events, a.event || jsonb_build_object('channel_id', (
        select c.id from leat.channels c
        where c.name = a.event ->> 'channel' and c.epoch <= (a.event ->> 'position')::bigint
        order by c.epoch desc, c.id desc
        limit 1))) e
    where (a.event ->> 'kind')::leat.event_kind = any (kinds) and e.position > after and e.position <= upto
$$;

-- Returns the rows of a catalog table at a position, as values by column. A row exists if nothing
-- has removed it since it was last put. archived, if given, has at most one snapshot, and all later events up to upto.
create function leat_core.fold_catalog(subject text, upto bigint default 9223372036854775807, archived jsonb[] default null)
returns table (state jsonb)
language plpgsql stable set search_path = '' set work_mem = '8MB' set plan_cache_mode = force_custom_plan
set enable_nestloop = off set jit = off as $$
declare
    base     bigint;
    after    bigint; -- the snapshot's pages are in (after, last]
    last     bigint;
    defaults jsonb := case subject when 'channels' then leat_core.channel_defaults() when 'schedules' then leat_core.schedule_defaults() else '{}' end;
    t        record;
begin
    select c.keys, c.ends, c.kinds::leat.event_kind[] into strict t from leat_core.catalog_tables() c where c.name = subject;
    if archived is null then
        select s.base, s.after, s.last into base, after, last from leat_core.catalog_snapshot(upto) s;
    else
        select coalesce(max((e.data ->> 'as_of')::bigint), 0), 0, max(e.position) into base, after, last
        from leat_core.events_to_fold('{catalog.snapshot}', 0, 9223372036854775807, archived) e;
    end if;
    -- If no event ever created a row, there is nothing to remove, so skip reading the many deletions of temporary
    -- queues.
    if base = 0 and archived is null and not exists (
        select from leat_core.walk('select true from leat_core.events_in($1, $2) e where e.kind = $3 and leat_core.is_rare(e.kind, e.data) limit 1',
            leat_core.parts(0, upto, t.kinds[1:1]), t.kinds[1], 1) e (present boolean))
    then
        return;
    end if;
    return query
    with effects as materialized (
        select base as position, 'put' as effect, defaults || r.value as state
        from leat_core.events_to_fold('{catalog.snapshot}', coalesce(after, 0), coalesce(last, 0), archived) e
        cross join lateral jsonb_array_elements(e.data -> 'rows') r
        where e.data @> jsonb_build_object('as_of', base, 'table', fold_catalog.subject)
        union all
        select e.position, x.effect, x.state
        from leat_core.events_to_fold(t.kinds, base, upto, archived) e
        cross join lateral leat_core.catalog_effects(e.kind, e.position, e.at, e.channel_id, e.actor, e.data) x
        where x.subject = fold_catalog.subject
    ), merged as materialized (
        select row_number() over () as n, leat_core.merged(x.state order by x.position) as state,
            max(x.position) filter (where x.effect = 'put') as put
        from effects x
        where x.effect <> 'remove'
        group by (x.state ->> t.keys[1]) collate "C", (x.state ->> t.keys[2]) collate "C"
    ), removed as materialized (
        select m.n
        from merged m
        cross join unnest(t.ends) c (name)
        join effects x on x.effect = 'remove' and x.state = jsonb_build_object(c.name, m.state -> c.name) and x.position > m.put
    )
    select m.state
    from merged m
    where m.put is not null and not exists (select from removed r where r.n = m.n)
      -- A user who was inserted by hand is not in the log, so leave out the permissions and tokens of that user too.
      and case when 'user_name' = any (t.ends)
          then m.state ->> 'user_name' in (select u.state ->> 'name' from leat_core.fold_catalog('users', upto, archived) u) else true end;
end
$$;

-- Returns a table of the catalog as it was at a position: leat_core.catalog_at(null::leat.links, 42).
-- Columns that no event decides are null. archived is as for leat_core.fold_catalog.
create function leat_core.catalog_at(shape anyelement, upto bigint, archived jsonb[] default null) returns setof anyelement
language plpgsql stable set search_path = '' as $$
declare
    first bigint;
begin
    if archived is null and not leat_core.catalog_known(upto) then
        first := greatest(leat_core.catalog_base(), (select max(g.high) + 1 from leat.log_gaps g));
        raise exception 'The log no longer has the catalog as of position %.', upto using errcode = 'LE053', detail = first;
    end if;
    return query
    select r.*
    from leat_core.fold_catalog(substring(pg_typeof(shape)::text from '\w+$'), upto, archived) f
    cross join lateral jsonb_populate_record(shape, f.state) r;
end
$$;

-- Returns the rows of a catalog table as of a position, or its current rows if upto is null. There can be very many
-- deleted channels, so their rows omit default values.
create function leat_core.snapshot_rows(subject text, upto bigint) returns table (state jsonb)
language plpgsql stable set search_path = '' set timezone = 'UTC' set intervalstyle = 'postgres' set bytea_output = 'hex'
set extra_float_digits = 1 as $$
begin
    return query execute format($q$
        select (
            select jsonb_object_agg(p.key, p.value)
            from jsonb_each(r.state) p
            where p.key = any ($3) and (r.state ->> 'deleted_at' is null or p.value is distinct from $4 -> p.key))
        from (
            select f.state from leat_core.fold_catalog($1, $2) f where $2 is not null
            union all
            select to_jsonb(t) from leat.%I t where $2 is null
            offset 0
        ) r $q$, subject)
    using subject, upto, (select c.keys || c.columns from leat_core.catalog_tables() c where c.name = subject), leat_core.channel_defaults();
end
$$;

-- Appends a catalog snapshot, in pages of about 256 KiB, which makes the catalog events up to a position unnecessary.
-- It is computed by replaying the log, so manual table changes are not included. It is taken from the tables only if
-- upto is null or the log has gaps. That locks the log, which requires the owner's privileges.
create function leat_core.snapshot_catalog(upto bigint) returns void
language plpgsql security definer set search_path = '' set lock_timeout = '2s' as $$
declare
    head jsonb;
    page record;
begin
    if leat_core.catalog_base() >= upto then
        return;
    elsif upto is null or not leat_core.catalog_known(upto) then
        lock table only leat.events in share row exclusive mode;
        upto := null;
    end if;
    head := leat_core.log_stamp() || jsonb_build_object('version', 1, 'as_of', coalesce(upto, (select s.last_value from leat.position_seq s)),
        'last_channel', pg_sequence_last_value('leat.channels_id_seq'), 'last_link', pg_sequence_last_value('leat.links_id_seq'));
    for page in
        select t.name, coalesce(p.rows, '[]') as rows
        from leat_core.catalog_tables() t
        left join lateral (
            select jsonb_agg(r.state) as rows
            from (
                select r.state, sum(pg_column_size(r.state)) over (rows unbounded preceding) / 262144 as page
                from leat_core.snapshot_rows(t.name, upto) r
            ) r
            group by r.page
        ) p on true
        where p.rows is not null or t.name = 'channels' -- write one page even for an empty catalog
    loop
        perform leat_core.append('catalog.snapshot', null, 'leat', null, head || jsonb_build_object('table', page.name, 'rows', page.rows));
    end loop;
end
$$;

-- Appends a snapshot of the catalog tables to the log, because older catalog events may lack fields. The migrator calls
-- this once, after migration 32.
create function leat_core.after_migration_32() returns void
language sql as $$
    select leat_core.snapshot_catalog(null)
$$;
