-- Deletes summary rows whose events retention has dropped, up to page rows per table, and rolls up their statistics. Those are kept
-- for stats_age, or for ever if it is null. Returns whether there may be more. It skips rows that a projection has locked.
create function leat_core.prune_history(page integer, stats_age interval default null) returns boolean
language plpgsql set search_path = '' set plan_cache_mode = force_custom_plan set jit = off as $$
declare
    begins  bigint := (select b.first_position from leat.log_begin b);
    horizon timestamptz := (select e.at from leat_core.next_event(begins) e where e.at <= clock_timestamp()); -- null if misdated
    removed bigint;
begin
    if begins is not null and horizon is not null then
        if leat_core.roll_up_minutes(horizon, page) then
            return true;
        elsif leat_core.expire_hours(stats_age, page) then
            return true;
        end if;
    end if;
    with failures as (
        delete from leat.failing_keys k
        where k.ctid = any (array(select x.ctid from leat.failing_keys x where x.last_at < horizon limit page for update skip locked))
        returning 1
    ), consumers as (
        delete from leat.consumer_activity a
        where a.ctid = any (array(select x.ctid from leat.consumer_activity x where x.last_seen < horizon limit page for update skip locked))
        returning 1
    ), flows as (
        delete from leat.channel_flows f
        where f.ctid = any (array(select x.ctid from leat.channel_flows x where x.last_at < horizon limit page for update skip locked))
        returning 1
    ), counters as ( -- failure counters of keys that neither opened their circuit nor succeeded again
        delete from leat.circuits c
        where c.ctid = any (array(
            select x.ctid from leat.circuits x where x.state = 'closed' and x.changed_at < horizon and x.places is null limit page for update skip locked))
        returning 1
    ), republishes as ( -- delete old republishes, except unfinished ones that can still be resumed from the log
        delete from leat.republishes r
        where r.id in (
            select x.id from leat.republishes x
            where x.id < begins and x.changed_at < horizon and (x.finished or (not x.by_offset and x.next < begins))
            for update skip locked)
    )
    select greatest((select count(*) from failures), (select count(*) from consumers),
        (select count(*) from flows), (select count(*) from counters)) into removed;
    return leat_core.prune_snapshots(page) or removed >= page;
end
$$;

-- Deletes the rows of leat.message_causes for which retention has dropped the caused message. Since other rows stay, it
-- pages through the table by cause id: after is the cursor, and page the approximate page size. Returns the next
-- cursor, or null.
create function leat_core.prune_causes(after bigint, page integer) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off set plan_cache_mode = force_custom_plan as $$
declare
    begins      bigint := (select b.first_position from leat.log_begin b);
    generations integer[] := array(select p.generation from leat.projections p where p.name = 'causes' and p.state <> 'retired');
    upto        bigint;
    tids        tid[];
    effects     bigint[];
begin
    select min(n.cause) into upto
    from unnest(generations) g, lateral (
        select m.cause from leat.message_causes m where m.generation = g and m.cause > after and m.cause < begins order by m.cause offset page limit 1) n;
    select array_agg(m.ctid order by m.effect), array_agg(m.effect order by m.effect) into tids, effects
    from leat.message_causes m
    where m.generation = any (generations) and m.cause > after and m.cause <= coalesce(upto, begins) and m.effect < begins;
    if tids is not null then
        delete from leat.message_causes m
        where m.ctid = any (array(select e.tid from rows from (unnest(tids), leat_core.contents_at(effects)) e (tid) where e.at is null));
    end if;
    return upto;
end
$$;

-- Deletes the rows of leat.lasting_dedup whose message retention has dropped. It pages by message id, as
-- leat_core.prune_causes does by cause.
create function leat_core.prune_lasting(after bigint, page integer) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off set plan_cache_mode = force_custom_plan as $$
declare
    begins bigint := (select b.first_position from leat.log_begin b);
    ids    bigint[] := array(select l.message_id from leat.lasting_dedup l where l.message_id > after and l.message_id < begins order by 1 limit page);
begin
    delete from leat.lasting_dedup l
    where l.message_id = any (array(select m.id from rows from (unnest(ids), leat_core.contents_at(ids)) m (id) where m.at is null));
    return ids[page];
end
$$;
