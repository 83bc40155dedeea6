-- Logical replication carries the rows of tables to another server, but neither sequences nor materialized views.

-- Returns the sequences that are behind the numbers in use, each with the highest of those. Other sequences of Leat number
-- nothing that is stored.
create function leat_core.sequences_behind() returns table (sequence regclass, used bigint)
language sql security definer set search_path = '' as $$
    select s.sequence, s.used
    from leat_core.catalog_ids() i, lateral (values
        ('leat.position_seq'::regclass, greatest((select e.position from leat_core.events_before(null, 1) e), (select max(c.high) - 1 from leat.closed_partitions c))),
        ('leat.channels_id_seq', greatest(i.channel, (select max(c.id) from leat.channels c))),
        ('leat.links_id_seq', greatest(i.link, (select max(l.id) from leat.links l))),
        ('leat.lane_turns', (select max(l.turn) from leat.lanes l)),
        ('leat.archive_erasures_id_seq', (select max(a.id) from leat.archive_erasures a)),
        ('leat.schema_versions_id_seq', (select max(v.id) from leat.schema_versions v))
    ) s (sequence, used)
    where s.used > coalesce(pg_sequence_last_value(s.sequence), 0)
$$;

-- Advances the sequences that are behind. It never moves one back.
create function leat_core.repair_sequences() returns void
language plpgsql security definer set search_path = '' as $$
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('partitions'), 1);
    perform setval(s.sequence, s.used) from leat_core.sequences_behind() s;
end
$$;

-- Returns whether the log has come to another database, where no broker has opened it yet.
create function leat_core.just_moved() returns boolean
language sql set search_path = '' as $$
    select exists (select from leat.home h, leat.identity i where (h.cluster, h.database) <> (i.cluster, i.database))
        or exists (select from leat.position_seq s, leat.channels c where not s.is_called) -- where the server hides its identity
$$;

-- Returns what a move has left undone, and how to do it. A broker cannot get the key by itself: with a new one, it would
-- no longer recognize what was erased.
create function leat_core.move_faults() returns table (fault text, fix text, needs_operator boolean)
language plpgsql set search_path = '' as $$
begin
    return query
    select 'the pseudonym key is missing, as after a move by logical replication, so erasures and some publishes fail',
        'set leat.pseudonym_key = ''KEY''; refresh materialized view leat.pseudonym_key -- as the owner, with the KEY that the former database '
            'returns for: select encode(key, ''hex'') from leat.pseudonym_key. If that is lost, the refresh alone draws a new key',
        true
    from pg_catalog.pg_class c
    where c.oid = 'leat.pseudonym_key'::regclass and not c.relispopulated;
    if leat_core.just_moved() then
        return query
        select format('these sequences are behind their tables, as after a move by logical replication: %s', string_agg(s.sequence::text, ', ')),
            '-- start a broker, which advances them, before anything else writes to the database',
            false
        from leat_core.sequences_behind() s
        having count(*) > 0;
    end if;
end
$$;
