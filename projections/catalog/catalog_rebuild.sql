-- Returns the rows of a catalog table that differ from the log. A side is null if it lacks the row.
-- The position of a mirror is not compared: its target knows it, and it moves without events.
create function leat_core.catalog_differences(subject text) returns table (log jsonb, view jsonb)
language plpgsql stable set search_path = '' set work_mem = '8MB' as $$
declare
    join_condition text := (
        select string_agg(format('t.%1$I::text = f.state ->> %1$L', k), ' and ')
        from leat_core.catalog_tables() c, unnest(c.keys) k
        where c.name = subject);
begin
    return query execute format($q$
        select d.log, d.view
        from (
            select case
                    when t is null then f.state - 'version'
                    when f.state is not null then to_jsonb(jsonb_populate_record(t, f.state - 'next'))
                end as log, to_jsonb(t) as view
            from leat_core.fold_catalog($1) f
            full join leat.%I t on (%s)
            where f.state is null or t is null or jsonb_populate_record(t, f.state - 'next') is distinct from t
        ) d
        where d.log is not null or d.view ->> 'deleted_at' is null $q$,
        subject, join_condition)
    using subject;
end
$$;

-- Formats a catalog row (own) for a verification report: its table, key columns and name, plus the columns that differ
-- from the other row.
create function leat_core.format_catalog_row(subject text, keys text[], own jsonb, other jsonb) returns jsonb
language sql stable set search_path = '' as $$
    select jsonb_object_agg(p.key, p.value) || jsonb_build_object('table', subject)
    from jsonb_each(own) p
    where p.key = any (keys) or p.key = 'name' or p.value <> coalesce(other -> p.key, 'null')
$$;

-- Compares the catalog with the log, in the caller's snapshot. A log with gaps cannot be compared.
create function leat_core.verify_catalog() returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' as $$
    select 0::bigint,
        coalesce((coalesce(d.log, d.view) ->> case t.name when 'channels' then 'id' when 'links' then 'source_id' else 'channel_id' end)::integer, 0),
        leat_core.format_catalog_row(t.name, t.keys, d.log, d.view), leat_core.format_catalog_row(t.name, t.keys, d.view, d.log)
    from leat_core.catalog_tables() t
    cross join lateral leat_core.catalog_differences(t.name) d
    where leat_core.catalog_known()
    union all
    select 0, c.id, jsonb_build_object('table', 'channels', 'name', c.name, 'linked', not c.linked),
        jsonb_build_object('table', 'channels', 'name', c.name, 'linked', c.linked)
    from leat.channels c
    where c.linked <> (c.id in (select l.source_id from leat.links l where l.enabled))
$$;

-- Makes the catalog equal to the log, and returns how many rows that changes. A log with gaps may have
-- lost declarations, so it only fills an empty catalog. Call this function through
-- eventstore.Exclusive. Setting the sequences needs the owner's rights.
create function leat_core.rebuild_catalog() returns bigint
language plpgsql security definer set search_path = '' as $$
declare
    subject         text;
    batch           record;
    changed         bigint := 0;
    conflict_detail text;
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('topology'), 1);
    update leat.access set version = gen_random_uuid();
    execute (select format('lock table %s in exclusive mode', string_agg(format('leat.%I', t.name), ', ')) from leat_core.catalog_tables() t);
    perform set_config('leat.rebuilding', 'on', true); -- lets these changes pass the trigger keep_identity
    set constraints leat.channels_dead_letter_to_fkey deferred;
    for subject in select t.name from leat_core.catalog_tables() t where leat_core.catalog_known() or not exists (select from leat.channels) loop
        for batch in
            select d.effect, array_agg(d.state) as states
            from (
                -- Events may refer to a channel that was inserted by hand, so its row stays, as a deleted one.
                select case when d.log is not null then 'put' when subject = 'channels' then 'patch' else 'remove' end as effect,
                    coalesce(d.log, d.view || jsonb_build_object('deleted_at', clock_timestamp())) as state,
                    d.view is null as missing, row_number() over () / 1000 as page
                from leat_core.catalog_differences(subject) d
            ) d
            group by d.effect, d.missing, d.page
            order by d.effect = 'put', d.missing -- insert missing rows last: wrong rows may still hold their unique values
        loop
            perform leat_core.write_catalog(subject, batch.effect, batch.states);
            changed := changed + cardinality(batch.states);
        end loop;
    end loop;
    -- After a restore, a gap in the log may have taken the users, and left other events about them.
    update leat.access a
    set had_users = true
    where not a.had_users and (exists (select from leat.users) or exists (
        select from leat.events e
        where e.kind in ('user.altered', 'user.deleted', 'user.logged_in', 'token.created', 'token.revoked')
          and e.data is not null and leat_core.is_rare(e.kind, e.data)));
    perform leat_core.mark_linked(c.id) from leat.channels c where c.linked or c.id in (select l.source_id from leat.links l);
    perform setval('leat.channels_id_seq', greatest(i.channel, pg_sequence_last_value('leat.channels_id_seq'))),
        setval('leat.links_id_seq', greatest(i.link, pg_sequence_last_value('leat.links_id_seq')))
    from leat_core.catalog_ids() i;
    perform pg_notify('leat', '0');
    return changed;
exception when unique_violation then
    get stacked diagnostics conflict_detail = pg_exception_detail;
    raise exception 'A row of leat.% was removed by hand and then declared again, so the log has it twice. Delete the newer one, and rebuild again. %',
        subject, conflict_detail using errcode = 'LE004';
end
$$;
