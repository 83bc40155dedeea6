-- leat.lasting_dedup grows with the log, and is written in the same transactions. So neither a verification nor a rebuild compares
-- its rows with the events. They only notice that the table is lost as a whole, by the absence of its row for the message 0.

create function leat_core.verify_lasting() returns table (message_id bigint, channel_id integer, log jsonb, view jsonb)
language sql stable set search_path = '' as $$
    select 0, 0, '{"table": "lasting_dedup"}'::jsonb, null::jsonb where not exists (select from leat.lasting_dedup l where l.message_id = 0)
$$;

-- Fills leat.lasting_dedup from the log, if it is lost or a restore from an archive is loading the database. Publishes continue
-- meanwhile, and their rows take precedence.
create function leat_core.rebuild_lasting() returns void
language plpgsql set search_path = '' set work_mem = '4MB' set enable_nestloop = off set jit = off as $$
begin
    if not exists (select from leat_core.verify_lasting()) and not exists (select from leat.archive_restore) then
        return;
    end if;
    perform pg_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1); -- an erasure would miss the uncommitted digests
    with logged as materialized (
        select e.*
        from leat_core.walk($q$
            select e.position, e.channel_id, e.routing_key, e.data ->> 'dedupId', e.data -> 'dedupScopes' from leat_core.events_in($1, $2) e
            where e.kind = 'message.published' and e.data ? 'dedupScopes' and not e.data ? 'unroutable'
        $q$, leat_core.parts()) e (id bigint, channel_id integer, key text, dedup_id text, scopes jsonb)
    ), claims (message_id, digest, erased_in) as (
        select e.id, d.digest, null::integer
        from logged e, leat_core.logged_digests(e.channel_id, e.key, e.dedup_id, e.scopes) d (digest)
        where e.dedup_id is not null
        union all
        select e.id, p.digest::uuid, e.channel_id
        from (
            select unnest(x.message_ids) as id, jsonb_array_elements(x.data -> 'dedupPseudonyms') as pseudonyms
            from leat_core.rare_log('{message.erased}') x
            where x.data ? 'dedupPseudonyms'
        ) m
        join logged e on e.id = m.id and e.dedup_id is null
        cross join lateral jsonb_array_elements_text(nullif(m.pseudonyms, 'null')) p (digest)
        union all
        select 0, '00000000-0000-0000-0000-000000000000', null
    )
    insert into leat.lasting_dedup as l (message_id, digest, erased_in, answer)
    select distinct on (c.digest) c.message_id, c.digest, c.erased_in, a.answer
    from claims c
    left join leat_core.logged_answers((select case when count(*) = 0 then '{}' else leat_core.parts(min(e.id) - 1) end from logged e)) a using (message_id)
    order by c.digest, c.message_id desc
    on conflict (digest) do update set message_id = excluded.message_id, answer = excluded.answer where l.message_id < excluded.message_id;
end
$$;
