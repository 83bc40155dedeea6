-- The read model of spent versions: key versions that an erasure or restore removed, and that must not be reused. See
-- eventstore/spent_versions.sql.

-- Returns a key's spent versions: those that an erasure or restore removed, and that must not be reused.
create function leat_core.spent_of(channel integer, key text) returns setof leat.spent_versions
language plpgsql stable rows 1 set search_path = '' set enable_seqscan = off as $$
declare
    name text := leat_core.key_pseudonym(channel, key);
begin
    return query select s.* from leat.spent_versions s where s.channel_id = channel and s.pseudonym = name;
end
$$;

-- Returns a key's current version, and the highest that it has ever had. blank means that the stream has no message
-- with the key, so a writer may treat it as new. The planner inlines this function.
create function leat_core.key_state(channel integer, key text) returns table (version bigint, highest bigint, blank boolean)
language sql stable as $$
    select greatest(h.version, s.version, 0), greatest(h.version, s.highest, 0), h.version is null
    from (
        select max(s.version) as version, max(s.highest) as highest
        from leat_core.spent_of(channel, key) s
        where exists (select from leat.spent_versions a where a.channel_id = channel) -- avoids hashing the key in the common case
    ) s
    left join leat_core.key_head(channel, key) h on true
$$;

-- Recomputes from the log the rows that leat.spent_versions should contain.
create function leat_core.fold_spent() returns setof leat.spent_versions
language sql stable set search_path = '' as $$
    select s.*
    from (
        select l.* from leat_core.logged_spent(0) l
        union
        select d.* from jsonb_populate_recordset(null::leat.spent_versions, (select b.data -> 'spentVersions' from leat_core.dropped_state() b)) d
    ) s
    join leat.channels c on c.id = s.channel_id and c.deleted_at is null
$$;
