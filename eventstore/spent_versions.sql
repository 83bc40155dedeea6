-- A key's versions are never reused, or a writer could append to a history that it has never seen. When an erasure
-- removes a whole key, or a restore undoes its last messages, leat.spent_versions remembers the key's highest version,
-- under a pseudonym of the key. stream.indexed events record its rows, and log.dropped events preserve them.

create function leat_core.key_pseudonym(channel integer, key text) returns text
language sql stable as $$
    select leat_core.pseudonym(channel::text || ' ' || key)
$$;

-- Appends the events that record spent versions: per-key stream versions that must not be reused after an erasure or a
-- restore.
create function leat_core.record_spent(spent leat.spent_versions[], actor text) returns void
language sql set search_path = '' as $$
    select leat_core.append('stream.indexed', p.channel_id, actor, null, jsonb_build_object('spentVersions', p.items))
    from (
        select s.channel_id, jsonb_agg(jsonb_build_object('pseudonym', s.pseudonym, 'version', s.version, 'highest', s.highest)) as items
        from (select s.*, row_number() over (partition by s.channel_id order by s.pseudonym) / 10000 as page from unnest(spent) s) s
        group by s.channel_id, s.page
        order by s.channel_id, s.page
    ) p
$$;

-- Returns the spent per-key stream versions that the events after a position record.
create function leat_core.logged_spent(after bigint) returns setof leat.spent_versions
language sql stable as $$
    select s.version, s.highest, e.channel_id, s.pseudonym collate "C"
    from leat_core.rare_log('{stream.indexed}', after) e
    cross join lateral jsonb_to_recordset(e.data -> 'spentVersions') s (version bigint, highest bigint, pseudonym text)
$$;

-- Marks the per-key stream versions assigned after a position as spent, before a restore removes
-- their events. Each key's current version goes back to the one before its first removed message, even if that message
-- is erased.
create function leat_core.spend_undone(last bigint) returns void
language sql set search_path = '' set work_mem = '64MB' as $$
    with given as (
        select min(m.version) - 1 as version, max(m.version) as highest, e.channel_id, m.key
        from leat.events e
        cross join lateral (
            select e.routing_key, (e.data ->> 'keyVersion')::bigint where e.kind = 'message.published'
            union all
            select coalesce(e.routing_key, i.key), i.version::bigint
            from rows from (jsonb_array_elements_text(e.data -> 'keys'), jsonb_array_elements_text(e.data -> 'keyVersions')) i (key, version)
            where e.kind = 'message.copied'
            union all
            select e.routing_key, (e.data ->> 'erasedVersion')::bigint where e.kind = 'stream.indexed' and (e.data ->> 'message')::bigint > last
        ) m (key, version)
        where e.position > last and e.data is not null and m.key is not null and m.version is not null
        group by e.channel_id, m.key
    ), spent as (
        select min(s.version) as version, max(s.highest) as highest, s.channel_id, s.pseudonym
        from (
            select g.version, g.highest, g.channel_id, leat_core.key_pseudonym(g.channel_id, g.key) collate "C" as pseudonym from given g
            union all
            select l.* from leat_core.logged_spent(last) l
        ) s
        group by s.channel_id, s.pseudonym, case when s.version = s.highest then s.highest end -- rows written by erasures (version = highest) are not merged with the others
    )
    select leat_core.record_spent(array(
        select row(s.*)::leat.spent_versions
        from spent s
        where s.channel_id not in ( -- skip streams declared or versioned after the restore point
            select e.channel_id from leat.events e
            where e.position > last and leat_core.is_rare(e.kind, e.data)
              and (e.kind = 'channel.declared' or e.kind = 'stream.indexed' and e.data ? 'offset'))), 'leat')
$$;
