-- Does the work that depends on time: due messages become ready, leases end, messages expire. Works in pages, in order
-- of due time. Skips locked rows, so any number of brokers may sweep.
--
-- Two arguments bound the scans, to skip the dead index entries that pile up while a session holds an old snapshot.
-- "since" is the earliest due time to scan, and "ahead" limits how far into the future to look for next_due. Null means
-- no bound.
--
-- Leases that expired after expired_by are left for a later sweep, so that brokers can restart them after an outage.
--
-- scope limits the sweep to some channels, so that one whose work fails does not stop the others (leat_core.in_scope).
create function leat_core.sweep(
    since timestamptz,
    ahead interval,
    expired_by timestamptz default null,
    scope int4multirange default null,
    out channels integer[],      -- channels with messages that have become deliverable
    out next_due timestamptz,    -- the next time at which something is due; null: nothing waits
    out more     boolean,        -- a page was full, or a circuit or a lane check has taken a step: call again
    out wasted   bigint,         -- how many dead index entries the scans read
    out backlog  timestamptz     -- a call with this "since" finds what the full pages have left; null: no page was full
)
language plpgsql security definer
set search_path = ''
set plan_cache_mode = force_generic_plan -- a new plan costs several times as much as an idle sweep
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    page    constant integer := 1000;
    now_    timestamptz := clock_timestamp();
    low     timestamptz := coalesce(since, '-infinity');
    high    timestamptz := coalesce(now_ + ahead, 'infinity');
    before  bigint := leat_core.sweep_dead_entries();
    n       integer;
    mended  integer;
    oldest  timestamptz;
begin
    perform leat_core.need_read_committed('leat.sweep');
    perform leat_core.need_views();
    channels := '{}';
    more := false;
    if exists (select from leat.unplaced) and leat_core.place_unplaced(scope) > 0 then
        channels := array(select c.id from leat.channels c where c.deleted_at is null);
    end if;

    -- Most sweeps find nothing due, and one lookup costs less than starting all the steps.
    next_due := leat_core.next_due(low, high, now_, scope);
    if next_due <= now_ then
        select sweep.channels || w.channels, w.more, w.backlog into channels, more, backlog
        from leat_core.sweep_due(now_, low, least(expired_by, now_), page, scope) w;
    end if;

    if exists (select from leat.lane_checks) then
        mended := leat_core.mend_lanes(now_, page, scope);
        channels := array_remove(channels || mended, null);
        more := more or mended is not null;
    end if;

    n := leat_core.sweep_dead(now_, low, page, scope);
    if n >= page then
        backlog := least(backlog, leat_core.next_dead_purge(low, scope), now_);
    end if;
    if next_due <= now_ or n > 0 then
        next_due := leat_core.next_due(low, high, now_ + interval '100 ms', scope);
    end if;

    with gone as (
        delete from leat.dedup d
        where d.ctid = any (array(
            select x.ctid from leat.dedup x
            where x.expires_at between low and now_ and leat_core.in_scope(x.channel_id, scope)
            order by x.expires_at
            limit 10 * page
            for update skip locked))
        returning d.expires_at
    )
    select min(g.expires_at) into oldest from gone g having count(*) >= 10 * page;
    backlog := least(backlog, oldest);
    more := more or backlog is not null;

    channels := array(select distinct c from unnest(channels) c order by 1);
    -- Advance the log position, although the end of a delay has no event: a broker that misses the wake-up checks its
    -- queues only when that position has moved.
    if channels <> '{}' then
        perform leat_core.fence();
        perform nextval('leat.position_seq');
    end if;
    wasted := leat_core.sweep_dead_entries() - before;
end
$$;

create function leat.sweep(since timestamptz, out channels integer[], out next_due timestamptz, out more boolean)
language sql security definer set search_path = '' as $$
    select s.channels, s.next_due, s.more from leat_core.sweep(since, null) s
$$;
comment on function leat.sweep is 'Does what is due: delayed messages become ready, leases end, messages expire. Brokers do this all the time.';

-- Returns the earliest time between low and high at which the sweeper (leat_core.sweep_due) has work, or null. Work
-- without a due time counts as due at retry_at. Every kind of work must be covered here, or sweeps will skip it.
create function leat_core.next_due(low timestamptz, high timestamptz, retry_at timestamptz, scope int4multirange) returns timestamptz
language plpgsql as $$ -- runs under its callers' settings
begin
    return least(
        (select r.due_at from leat.queue_runs r
         where (r.state = $IN_FLIGHT or (r.state = $DELAYED and not r.fifo)) and r.due_at between low and high
           and leat_core.in_scope(r.channel_id, scope)
         order by r.due_at limit 1),
        (select l.due_at from leat.lanes l where l.due_at between low and high and leat_core.in_scope(l.channel_id, scope) order by l.due_at limit 1),
        (select r.expires_at from leat.queue_runs r
         where r.expires_at is not null and r.state <= $DELAYED and r.expires_at between low and high and leat_core.in_scope(r.channel_id, scope)
         order by r.expires_at limit 1),
        (select c.probe_at from leat.circuits c
         where c.state = 'open' and c.probe_at is not null and leat_core.in_scope(c.channel_id, scope)
         order by c.probe_at limit 1),
        -- Sweep again at retry_at if a circuit has work left, which may be blocked by the row lock or append lock of
        -- its FIFO key.
        (select retry_at from leat.circuits c where (c.state = 'closing' or c.late_arrivals) and leat_core.in_scope(c.channel_id, scope) limit 1));
end
$$;

-- Returns the earliest time, from low on, at which the retention of a dead letter ends (see leat_core.sweep_dead), or null.
create function leat_core.next_dead_purge(low timestamptz, scope int4multirange) returns timestamptz
language sql as $$ -- runs under its callers' settings
    select min(d.died_at + c.dead_letter_retention)
    from leat.channels c
    cross join lateral (
        select r.died_at from leat.queue_runs r
        where r.channel_id = c.id and r.state = $DEAD and r.died_at >= low - c.dead_letter_retention and not (r.fifo and leat_core.is_held(r))
        order by r.died_at
        limit 1
    ) d
    where c.deleted_at is null and c.dead_letter_retention > '0' and leat_core.in_scope(c.id, scope)
$$;

-- Handles a page each of the delays, lanes, leases, times to live and circuits that are due. backlog is the earliest due time
-- in any full page, and more says that the circuits need another sweep.
create function leat_core.sweep_due(
    now_ timestamptz, low timestamptz, expired_by timestamptz, page integer, scope int4multirange,
    out channels integer[], out more boolean, out backlog timestamptz
)
language plpgsql as $$ -- runs under its callers' settings
declare
    n       integer;
    changed integer[];
    oldest  timestamptz;
begin
    channels := '{}';
    with due as (
        select r.ctid as tid, r.due_at from leat.queue_runs r
        where (r.state = $IN_FLIGHT or (r.state = $DELAYED and not r.fifo)) and r.state = $DELAYED and r.due_at >= low and r.due_at <= now_
          and leat_core.in_scope(r.channel_id, scope)
        order by r.due_at
        limit page
        for update skip locked
    ), moved as (
        update leat.queue_runs r set state = $READY, returned = (select leat_core.return_position())
        from due d
        where r.ctid = d.tid
        returning r.channel_id
    )
    select (select min(d.due_at) from due d having count(*) >= page), array_agg(distinct m.channel_id) into oldest, changed from moved m;
    channels := channels || coalesce(changed, '{}');
    backlog := least(backlog, oldest);

    with due as (
        select l.ctid as tid, l.state, l.due_at from leat.lanes l
        where l.due_at >= low and l.due_at <= now_ and leat_core.in_scope(l.channel_id, scope)
        order by l.due_at
        limit page
        for update skip locked
    ), gone as (
        delete from leat.lanes l using due d where l.ctid = d.tid and d.state = $LANE_GONE
    ), moved as (
        update leat.lanes l set state = $LANE_READY, due_at = null, returned = (select leat_core.return_position())
        from due d
        where l.ctid = d.tid and d.state = $LANE_WAITING
        returning l.channel_id
    )
    select (select min(d.due_at) from due d having count(*) >= page), array_agg(distinct m.channel_id) into oldest, changed from moved m;
    channels := channels || coalesce(changed, '{}');
    backlog := least(backlog, oldest);

    select w.backlog, w.changed into oldest, changed from leat_core.sweep_runs(now_, low, expired_by, page, false, scope) w;
    channels := channels || changed;
    backlog := least(backlog, oldest);

    select w.backlog, w.changed into oldest, changed from leat_core.sweep_runs(now_, low, expired_by, page, true, scope) w;
    channels := channels || changed;
    backlog := least(backlog, oldest);

    select w.n, w.changed into n, changed from leat_core.sweep_circuits(now_, page, scope) w;
    channels := channels || coalesce(changed, '{}');
    -- Sweep again if any circuit was handled: it may need another step, or have had so many messages that other
    -- circuits were skipped.
    more := n > 0;
end
$$;

-- Ends leases that are over, which counts as a failed attempt. Removes waiting messages after their time to live. fifo
-- chooses between FIFO queues and standard queues. If one page had both, FIFO runs whose keys other transactions have
-- locked could fill the page, and standard runs would wait. changed has the channels of the runs. backlog is the earliest
-- due time of a page that was full, or too much work for one sweep, unless all its runs were blocked.
create function leat_core.sweep_runs(
    now_ timestamptz, low timestamptz, expired_by timestamptz, page integer, fifo boolean, scope int4multirange,
    out backlog timestamptz, out changed integer[]
)
language plpgsql as $$ -- runs under its callers' settings
declare
    due     record;
    others  record;
    shut    integer[];
    lanes   record; -- the channels and FIFO keys that this function has locked in leat.lanes
    free    tid[];  -- the runs that nothing blocks
    taken   tid[];
    overdue record;
    channel leat.channels;
begin
    changed := '{}';
    -- This function locks runs before lanes, the reverse of the usual lock order. It therefore never waits for a lane,
    -- so a transaction that holds one and needs its runs is blocked only briefly.
    due := leat_core.lock_overdue(now_, low, expired_by, page, fifo, scope);
    if due.runs is null then
        return;
    elsif due.full_at is not null then
        -- Add what has just come due in other queues. Looking further back would read the whole backlog in each sweep.
        others := leat_core.lock_overdue(now_, greatest(due.full_at + interval '1 microsecond', now_ - interval '1 s'), expired_by, page, fifo,
            coalesce(scope, '{(,)}') - leat_core.scope_of(due.channels));
        due.runs := due.runs || others.runs;
        due.channels := due.channels || others.channels;
        due.keys := due.keys || others.keys;
    end if;
    shut := leat_core.queues_losing_target(due.channels);
    if fifo then
        select array_agg(d.channel) as channels, array_agg(d.key) as keys into lanes
        from (select distinct u.channel, u.key from unnest(due.channels, due.keys) u (channel, key) where u.channel <> all (shut)) d
        cross join lateral (
            select l.state from leat.lanes l
            where l.channel_id = d.channel and l.routing_key = d.key
            order by l.turn desc
            limit 1
            for update skip locked
        ) l
        where l.state <> $LANE_GONE;
    else
        select due.channels, due.keys into lanes;
    end if;
    free := array(
        select r.ctid
        from leat.queue_runs r
        where r.ctid = any (due.runs) and r.channel_id <> all (shut)
          and (not r.fifo or (r.channel_id, r.routing_key) in (select u.c, u.k from unnest(lanes.channels, lanes.keys) u (c, k))));
    taken := leat_core.take_page(free, page);
    for overdue in
        select r.channel_id, r.state = $IN_FLIGHT as leased, array_agg(r.ctid) as runs
        from leat.queue_runs r
        where r.ctid = any (taken)
        group by 1, 2
        order by 1, 2
    loop
        select c.* into channel from leat.channels c where c.id = overdue.channel_id;
        if overdue.leased then
            perform leat_core.end_leases(channel, now_, overdue.runs);
        else
            perform leat_core.expire_runs(channel, now_, overdue.runs);
        end if;
        changed := changed || channel.id;
    end loop;
    if cardinality(taken) < cardinality(free) or cardinality(due.runs) >= page and changed <> '{}' then
        backlog := due.oldest;
    end if;
end
$$;

-- Locks a page each of the runs whose lease and whose time to live has ended, oldest first, in the queues of the scope. It
-- returns the queue and the key of each. full_at is the last due time of a full page, or null.
create function leat_core.lock_overdue(
    now_ timestamptz, low timestamptz, expired_by timestamptz, page integer, fifo boolean, scope int4multirange,
    out runs tid[], out channels integer[], out keys text[], out oldest timestamptz, out full_at timestamptz
)
language plpgsql as $$ -- runs under its callers' settings
begin
    with leased as materialized (
        select r.ctid as tid, r.channel_id, r.routing_key, r.due_at
        from leat.queue_runs r
        where (r.state = $IN_FLIGHT or (r.state = $DELAYED and not r.fifo)) and r.state = $IN_FLIGHT and r.due_at >= low and r.due_at <= expired_by
          and r.fifo = lock_overdue.fifo and leat_core.in_scope(r.channel_id, scope)
          -- Skip leases that ran out after a slow commit began: the consumer may not have the messages yet (see
          -- leat_core.restart_leases).
          and coalesce(r.due_at < (select min(s.began) from leat.slow_commits s where s.channel_id = r.channel_id and s.until > now_), true)
        order by r.due_at
        limit page
        for update skip locked
    ), mortal as materialized (
        select r.ctid as tid, r.channel_id, r.routing_key, r.expires_at
        from leat.queue_runs r
        where r.expires_at is not null and r.state <= $DELAYED and r.expires_at >= low and r.expires_at <= now_
          and r.fifo = lock_overdue.fifo and leat_core.in_scope(r.channel_id, scope)
        order by r.expires_at
        limit page
        for update skip locked
    )
    select array_agg(d.tid), array_agg(d.channel_id), array_agg(d.routing_key), min(d.due_at),
        least((select max(l.due_at) from leased l having count(*) >= page), (select max(m.expires_at) from mortal m having count(*) >= page))
    into runs, channels, keys, oldest, full_at
    from (select * from leased union all select * from mortal) d;
end
$$;

-- Chooses as many of the runs whose lease or time to live has ended as make a page of work, because all other timers wait meanwhile.
-- The queues take turns, each with its oldest runs first, so a queue with a few runs does not wait for one with many.
create function leat_core.take_page(runs tid[], page integer, out taken tid[])
language plpgsql as $$ -- runs under its callers' settings
declare
    run  record;
    work bigint := 0;
begin
    taken := '{}';
    for run in
        select r.tid, r.channel_id, r.routing_key, r.size, r.dies,
            r.dies and r.has_circuit and row_number() over (partition by r.channel_id, r.routing_key, r.dies order by r.due, r.first_id) = 1 as trips
        from (
            select r.ctid as tid, r.channel_id, r.routing_key, r.first_id, r.state = $IN_FLIGHT as leased, cardinality(r.ids) as size,
                case when r.state = $IN_FLIGHT then r.due_at else r.expires_at end as due, r.fifo and c.circuit as has_circuit,
                case when r.state = $IN_FLIGHT then r.deliveries >= nullif(c.max_deliveries, 0) or 'ProcessingTimeout' = any (c.non_retryable)
                    else c.dead_letter_expired end as dies
            from leat.queue_runs r
            cross join lateral (select * from leat.channels c where c.id = r.channel_id offset 0) c
            where r.ctid = any (runs)
        ) r
        order by sum(r.size) over (partition by r.channel_id, r.leased order by r.due, r.first_id) - r.size, r.due
    loop
        exit when work >= page;
        taken := taken || run.tid;
        work := work + case when run.dies then run.size else leat_core.run_work(run.size) end;
        if run.trips then -- opening a circuit takes several statements, and holds all waiting messages of the key
            work := work + 10 + (
                select coalesce(sum(leat_core.run_work(w.size)), 0)
                from (select l.size from leat_core.lane_runs(run.channel_id, run.routing_key, 0) l limit page) w);
        end if;
    end loop;
end
$$;

-- Returns what it counts towards a page to move a run as a whole. The unit is a message that becomes a dead letter, which gets a row
-- of its own, and perhaps a copy. Other messages are only listed in an event, and counted in the queue's size.
create function leat_core.run_work(size integer) returns integer
language sql immutable as $$
    select (size + 19) / 20
$$;

-- Returns those of the given queues whose dead-letter channel is being deleted. It does not wait for the deletion,
-- which could deadlock on runs that the caller has locked. For the other queues, it locks the dead-letter channel
-- against deletion until the transaction ends.
create function leat_core.queues_losing_target(queues integer[]) returns integer[]
language sql volatile as $$ -- runs under its callers' settings
    select coalesce(array_agg(c.id), '{}')
    from (select distinct u.id from unnest(queues) u (id)) u
    join leat.channels c on c.id = u.id
    where c.dead_letter_to is not null and not pg_try_advisory_xact_lock_shared(leat_core.lock_class('channel'), c.dead_letter_to)
$$;
